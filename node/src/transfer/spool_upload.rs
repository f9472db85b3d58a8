//! The node's side of an [upload](cairn_client_protocol::wire::upload): writes a client's file into the spool, and keeps it
//! there while the client saves it.
//!
//! The file is no copy until a save adopts it. A failed write therefore fails only the upload, and not the node.

use std::io;
use std::time::Duration;

use cairn_client_protocol::api::agent::NO_OWN_ROOM;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::limits::check_size;
use cairn_client_protocol::wire::WireError;
use cairn_client_protocol::wire::upload::{Admission, Held, Hold, Upload, UploadAnswer, UploadDone, UploadEnd};
use cairn_store::access::{Names, Right};
use cairn_store::disk::{Allocation, Holes, Ticket};
use cairn_store::id::NodeId;
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::node::Role;
use cairn_store::segment::{Epoch, Version};
use uuid::Uuid;

use super::partial_copy::PartialCopy;
use super::range_receiver::RangeReceiver;
use super::receive::{HASH_RATE_MIN, Hashing};
use super::{ServePermit, Transfers, too_busy};
use crate::access::gate::caller::Caller;
use crate::env::{ReadAt, Stream, is_transient};

/// Maximum time for which a client can keep a file in the spool. A save that has opened it no longer needs it there.
const HOLD_MAX: Duration = Duration::from_hours(24);
/// Number of [`Hold`] frames that a client sends within the idle time-out.
const HOLDS_PER_IDLE: u32 = 3;

/// Serves one upload, until its client closes the connection. `process` is the id of this process.
pub async fn serve(
    transfers: &Transfers,
    process: Uuid,
    mut stream: Box<dyn Stream>,
    caller: &Caller,
) -> Result<(), WireError> {
    let Upload { name, epoch, process: expected, size, holes } =
        transfers.receive_frame(&mut stream, transfers.limits.idle).await?;
    caller.note_request();
    if process != expected {
        let restarted = Error::unavailable("the node at this endpoint has restarted, or is another one");
        return transfers.send_reply(&mut stream, &UploadAnswer(Err(restarted))).await;
    }
    let (holes, ticket) = (holes.checked(size)?, Ticket(transfers.env.uuid()));
    let partial = PartialCopy::new(transfers, 0..size, Hashing::new(size));
    let receiving = Receiving { transfers, caller, name, epoch, size, holes, ticket, partial };
    let ended = receiving.run(stream).await;
    // If this fails, the next scan of the spool removes the file.
    let _ = transfers.env.on_disk(move |disk| disk.remove_from_spool(&ticket.file())).await;
    ended
}

/// One upload.
struct Receiving<'a> {
    transfers: &'a Transfers,
    caller: &'a Caller,
    name: Name,
    epoch: Option<Epoch>,
    size: u64,
    holes: Holes,
    ticket: Ticket,
    partial: PartialCopy<Hashing>,
}

impl Receiving<'_> {
    async fn run(&self, mut stream: Box<dyn Stream>) -> Result<(), WireError> {
        let Self { transfers, caller, name, size, .. } = self;
        let begun = match self.admit().await {
            Ok(Admission::Accepted) => self.begin().await,
            Ok(declined) => return transfers.send_reply(&mut stream, &UploadAnswer(Ok(declined))).await,
            Err(refused) => Err(refused),
        };
        caller.audit("upload", name.as_str(), None, begun.as_ref().err());
        let (_locked, permit) = match begun {
            Ok(begun) => begun,
            Err(refused) => return transfers.send_reply(&mut stream, &UploadAnswer(Err(refused))).await,
        };
        let taken = tokio::select! {
            biased;
            taken = self.take_bytes(stream) => taken,
            () = self.until_overdue() => Err(WireError::Io(io::ErrorKind::TimedOut.into())),
        };
        let (mut stream, done) = taken.inspect_err(|error| {
            let fault = self.partial.take_fault().map(tracing::field::display);
            tracing::warn!(%name, size, %error, fault, "failed to receive an upload");
        })?;
        // The save takes its own permit.
        drop(permit);
        let is_held = done.is_ok();
        transfers.send_reply(&mut stream, &UploadDone(done)).await?;
        if is_held {
            transfers.env.timeout(HOLD_MAX, self.hold(stream)).await;
        }
        Ok(())
    }

    async fn admit(&self) -> Result<Admission, Error> {
        let Transfers { cluster, env, limits, .. } = self.transfers;
        let check = || self.caller.check(Right::Save, Names::One(&self.name));
        check()?;
        check_size("the upload", self.size)?;
        if cluster.profile.role == Role::Storage {
            return Ok(Admission::Elsewhere);
        }
        let state = cluster.read(env.clock.now() + limits.idle / 2).await?.state;
        // The read may have shown that the key was revoked.
        check()?;
        Ok(forecast(&state, cluster.me(), &self.name, self.epoch))
    }

    /// Creates the file. Returns it open, because its lock keeps it in the spool.
    async fn begin(&self) -> Result<(Box<dyn ReadAt>, ServePermit), Error> {
        let (transfers, size) = (self.transfers, self.size);
        let permit = transfers.acquire_serve_permit_for(self.caller).await;
        let permit = permit.ok_or_else(|| Error::unavailable(too_busy().message))?;
        let (file, allocation) = (self.ticket.file(), Allocation::Known(self.holes.clone()));
        let new = allocation.bytes(size);
        let needed = size.saturating_sub(older_bytes(&transfers.cluster.now().state, &self.name));
        let created =
            transfers.storage.create_with(needed, new, move |disk| disk.create_in_spool(&file, size, allocation));
        // Like a local client's file, it takes none of the node's capacity before its save.
        let ((writer, locked), _room) = created.await.map_err(|error| self.cannot_write(&error))?;
        self.partial.attach(writer);
        Ok((locked, permit))
    }

    /// Receives and verifies the bytes.
    async fn take_bytes(
        &self,
        mut stream: Box<dyn Stream>,
    ) -> Result<(Box<dyn Stream>, Result<Held, Error>), WireError> {
        let Self { transfers, partial, holes, .. } = self;
        transfers.send_reply(&mut stream, &UploadAnswer(Ok(Admission::Accepted))).await?;
        let mut stream = RangeReceiver { transfers, partial, holes, base: None }.run(stream, None).await?;
        let UploadEnd(digest) = transfers.receive_frame(&mut stream, transfers.limits.idle).await?;
        if partial.with(Hashing::finish).is_none_or(|table| table.digest() != digest) {
            transfers.metrics.checksum_failures.inc();
            return Ok((stream, Err(Error::unavailable("the upload was corrupted in transit"))));
        }
        let held = Held { ticket: self.ticket.to_text(), hold_every: transfers.limits.idle / HOLDS_PER_IDLE };
        Ok((stream, partial.sync(transfers).await.map(|()| held).map_err(|error| self.cannot_write(&error))))
    }

    /// Waits until the client has lost its key, or has taken too long in all. The limits on a transfer's rate apply to
    /// each span, and a sparse file has many tiny ones.
    async fn until_overdue(&self) {
        let Transfers { env, limits, .. } = self.transfers;
        let sending = self.transfers.time_limit_for(self.holes.data_bytes(0..self.size));
        let hashing = Duration::from_secs(self.size / HASH_RATE_MIN);
        let deadline = env.clock.now().saturating_add(sending).saturating_add(hashing);
        while self.caller.is_admitted() && env.clock.now() < deadline {
            env.clock.sleep(limits.idle).await;
        }
    }

    /// Waits until the client leaves, falls silent or loses its key.
    async fn hold(&self, mut stream: Box<dyn Stream>) {
        let idle = self.transfers.limits.idle;
        while self.transfers.receive_frame::<Hold>(&mut stream, idle).await.is_ok() && self.caller.is_admitted() {}
    }

    fn cannot_write(&self, error: &io::Error) -> Error {
        let node = &self.transfers.cluster.profile.name;
        if error.kind() == io::ErrorKind::StorageFull {
            let message = format!("durability not reached: node {node} {NO_OWN_ROOM} {} bytes", self.size);
            return Error::new(Code::Durability, message).hint("free space, or remove segments with `cairn rm`");
        }
        let message = format!("node {node} cannot write to its spool: {error}");
        let may_pass = is_transient(error) || self.transfers.cluster.stop.is_set();
        if may_pass { Error::unavailable(message) } else { Error::new(Code::Internal, message) }
    }
}

/// Returns the size of the versions before the newest, whose capacity a save with a lower `--keep` can free.
fn older_bytes(state: &State, name: &Name) -> u64 {
    let older = state.by_name(name).into_iter().flat_map(|segment| segment.versions.values().rev().skip(1));
    older.map(|record| record.size).sum()
}

/// Returns whether node `me` could commit a save of `name`.
fn forecast(state: &State, me: NodeId, name: &Name, epoch: Option<Epoch>) -> Admission {
    let Some(segment) = state.by_name(name) else {
        return if epoch.is_some() { Admission::Nowhere } else { Admission::Accepted };
    };
    let is_fenced = epoch.map_or_else(|| state.lease(segment.id).is_some(), |epoch| epoch != segment.epoch);
    match segment.owner {
        _ if is_fenced => Admission::Nowhere,
        None => Admission::Nowhere,
        Some(_) if state.may_commit(segment, me) => Admission::Accepted,
        // A first save can pass from one node to another.
        Some(_) if segment.head == Version::NONE && epoch.is_none() => Admission::Accepted,
        Some(_) => Admission::Elsewhere,
    }
}
