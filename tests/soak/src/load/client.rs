//! One client of the workload: picks a random call, makes it, and records the reply.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Outcome};
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::request_id;
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Output;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_sim::history::{Ask, Reply};
use cairn_store::digest::Digest;
use cairn_store::segment::{Ack, Version};
use cairn_tests::chance::Chance;

use super::names::{Asked, KEEP_LARGE, KEEP_SMALL, Slot};
use super::{Shared, Sink};

/// Size of the smallest large segment, in bytes. It is above the size from which writes bypass the page cache.
const LARGE_MIN: u64 = 5 << 20;
/// Size of the largest small segment, in bytes.
const SMALL_MAX: u64 = 200_000;
/// One in this number of saves changes every page. A large one then travels along a chain, and not as a patch.
const REWRITTEN_EVERY: u64 = 8;

/// One client.
pub(super) struct Worker {
    shared: Arc<Shared>,
    chance: Chance,
    file: PathBuf,
    out: PathBuf,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, chance: Chance, number: usize) -> Self {
        let (file, out) = (shared.scratch.join(format!("in-{number}")), shared.scratch.join(format!("out-{number}")));
        Self { shared, chance, file, out }
    }

    /// Makes one call.
    pub(super) async fn call(&mut self) {
        let slot = self.shared.names.draw(&mut self.chance);
        let again = if self.chance.percent(12) { slot.asked.clone() } else { Vec::new() };
        let asked = if again.is_empty() { self.draw(&slot) } else { self.chance.one(&again).clone() };
        let (node, endpoint) = self.shared.nodes[asked.node].clone();
        let (least, most) = self.shared.workload.timeout_ms;
        let timeout = Duration::from_millis(self.chance.between(least, most));
        let client = Client::new(vec![endpoint], timeout);

        let index = self.shared.book.record_call(&node, asked.request, &slot.name, asked.ask.clone());
        let told = self.carry_out(&client, &slot, &asked).await;
        let told = told.unwrap_or_else(|fault| outcome_of(&fault));
        self.shared.book.record_reply(index, told.clone());
        self.shared.names.learn(&slot.name, |slot| learn(slot, asked, &told));
    }

    /// Picks a random request for `slot`.
    fn draw(&mut self, slot: &Slot) -> Asked {
        let nodes = self.shared.nodes.len() as u64;
        let anybody = usize::try_from(self.chance.below(nodes)).expect("an index");
        let (mut node, mut bytes) = (anybody, None);
        let ask = match self.chance.below(100) {
            0..55 => {
                // Usually save through the last known owner.
                if self.chance.percent(85) {
                    node = slot.owner;
                }
                let stamp = self.shared.stamp.fetch_add(1, Ordering::Relaxed);
                let most = if slot.large { self.shared.base.len() as u64 } else { SMALL_MAX };
                let size = self.chance.between(if slot.large { LARGE_MIN } else { 16 }, most);
                let is_chained = slot.large && stamp.is_multiple_of(REWRITTEN_EVERY);
                let size = usize::try_from(if is_chained { most } else { size }).expect("a size");
                let is_sparse = !is_chained && self.chance.percent(self.shared.workload.sparse_percent);
                bytes = Some((stamp, size));
                Ask::Save {
                    digest: Digest::of(&self.bytes(stamp, size)),
                    replicas: if is_sparse { 1 } else { 2 },
                    ack: *self.chance.one(&[Ack::All, Ack::All, Ack::All, Ack::Quorum, Ack::One]),
                    keep: if slot.large { KEEP_LARGE } else { KEEP_SMALL },
                    if_version: slot.head.filter(|_| self.chance.percent(15)),
                    epoch: slot.epoch.filter(|_| self.chance.percent(15)),
                }
            }
            55..72 => Ask::Load { version: None, claim: false, stale: false },
            72..76 => match slot.head {
                Some(head) => {
                    let version = Some(Version(self.chance.between(1, head.0)));
                    Ask::Load { version, claim: false, stale: false }
                }
                None => Ask::Claim,
            },
            76..86 => Ask::Load { version: None, claim: true, stale: false },
            86..94 => Ask::Claim,
            94..97 => match slot.epoch {
                Some(epoch) => Ask::Release { epoch },
                None => Ask::Claim,
            },
            _ => Ask::Remove { version: None },
        };
        Asked { node, request: request_id::new_id(), ask, bytes }
    }

    async fn carry_out(&mut self, client: &Client, slot: &Slot, asked: &Asked) -> Result<Reply, Fault> {
        let (name, request) = (slot.name.clone(), asked.request);
        Ok(match asked.ask.clone() {
            Ask::Save { replicas, ack, keep, if_version, epoch, .. } => {
                let (stamp, size) = asked.bytes.unwrap_or_default();
                std::fs::write(&self.file, self.bytes(stamp, size)).expect("the scratch directory is writable");
                let source = Source::File { path: self.file.clone(), take: false };
                let options = SaveOptions {
                    replicas,
                    ack,
                    keep,
                    if_version,
                    epoch,
                    request,
                    repeats: true,
                    ..SaveOptions::new(name, source)
                };
                let saved = client.save_version(options).await?.saved;
                let (segment, version, digest) = (saved.segment, saved.version, saved.digest);
                Reply::Saved { segment, version, epoch: saved.epoch, digest, owner: saved.owner }
            }
            Ask::Load { version, claim, stale } => {
                let sink = Sink::default();
                let (output, hasher) = match self.chance.below(5) {
                    // The node must then write a patched copy out.
                    0 if !claim => (None, None),
                    0..3 => (Some(Output::stream(sink.clone())), Some(sink)),
                    _ => (Some(Output::File { path: self.out.clone(), force: true, link: false }), None),
                };
                let is_in_place = output.is_none();
                let options = LoadOptions { version, claim, stale, request, output, ..LoadOptions::new(name) };
                let loaded = client.load(options).await?;
                let read = match hasher {
                    Some(sink) => sink.digest(),
                    // The version may have been dropped since, or the file system shut down.
                    None if is_in_place => match std::fs::read(&loaded.path) {
                        Ok(bytes) => Digest::of(&bytes),
                        Err(_) => return Ok(Reply::Refused(Code::Unavailable)),
                    },
                    None => Digest::of(&std::fs::read(&self.out).expect("the loaded file can be read")),
                };
                let (version, epoch, digest) = (loaded.version, loaded.epoch, loaded.digest);
                Reply::Loaded { version, epoch, digest, read, owner: loaded.owner, claimed: loaded.claimed }
            }
            Ask::Claim => {
                let claimed = client.claim(ClaimOptions { request, ..ClaimOptions::new(name.clone()) }).await?;
                Reply::Claimed { epoch: claimed.epoch, head: claimed.head, owner: claimed.owner }
            }
            Ask::Release { epoch } => {
                client.release(request, &name, epoch).await?;
                Reply::Done
            }
            Ask::Remove { version } => {
                client.remove(request, &name, version).await?;
                Reply::Done
            }
            Ask::Pin { version } => {
                client.pin(request, &name, version).await?;
                Reply::Done
            }
            Ask::Unpin { version } => {
                client.unpin(request, &name, version).await?;
                Reply::Done
            }
        })
    }

    /// Returns the contents for a save, which `stamp` makes unique.
    fn bytes(&self, stamp: u64, size: usize) -> Vec<u8> {
        let mut bytes = self.shared.base[..size].to_vec();
        bytes.rotate_left(usize::from(stamp.is_multiple_of(REWRITTEN_EVERY)));
        bytes[..8].copy_from_slice(&stamp.to_le_bytes());
        let end = size - 8;
        bytes[end..].copy_from_slice(&stamp.to_be_bytes());
        bytes
    }
}

/// Converts a client error to the outcome that the history records.
fn outcome_of(fault: &Fault) -> Reply {
    match fault {
        Fault::Request(error) => Reply::error(error),
        Fault::File(file) if file.outcome == Outcome::Unknown => Reply::Unknown,
        // A local file error is not a decision of the cluster about the request.
        Fault::File(_) => Reply::Refused(Code::Unavailable),
    }
}

fn learn(slot: &mut Slot, asked: Asked, told: &Reply) {
    if *told != Reply::Unknown {
        slot.answered();
    }
    match told {
        Reply::Saved { version, epoch, .. } => {
            (slot.head, slot.epoch, slot.owner) = (Some(*version), Some(*epoch), asked.node)
        }
        Reply::Loaded { version, epoch, claimed, .. } => {
            (slot.head, slot.epoch) = (Some(*version).max(slot.head), Some(*epoch));
            if *claimed {
                slot.owner = asked.node;
            }
        }
        Reply::Claimed { epoch, .. } => (slot.epoch, slot.owner) = (Some(*epoch), asked.node),
        Reply::Absent => slot.head = None,
        Reply::Done | Reply::Refused(_) | Reply::Unknown => {}
    }
    let changes = !matches!(asked.ask, Ask::Load { claim: false, .. });
    if changes && (told.may_have_happened()) {
        slot.remember(asked);
    }
}
