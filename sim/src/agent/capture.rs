//! Reads the state of a simulated application, by a copy or by a cut. Both take time, in which it may write.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_agent::host::StagedState;
use cairn_client_agent::machine::{Cut, Look, Open, Writer};
use cairn_client_protocol::api::Error;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::disk::Ticket;
use cairn_store::segment::Kind;
use tokio::time::sleep;

use super::home::{STATE, full};
use super::site::{Site, SpoolSpace};

/// Longest time to read the state, in milliseconds.
const READ_MS_MAX: u64 = 30;
/// One pause in this many reaches its limit, on average.
const EXPIRES_EVERY: u64 = 12;

/// Returns the result of looking at the state, or `None` if there is none.
pub(super) fn look(site: &Site) -> Option<Look> {
    let writer = if site.home.is_open() { Writer::Open } else { Writer::None };
    site.home.stat(site.now()).map(|print| Look::new(print, writer))
}

/// Copies the state. Fails if it changes meanwhile or, unless it `may_be_open`, has a writer.
pub(super) async fn copy(site: &Site, may_be_open: bool) -> Result<Vec<u8>, Fault> {
    let before = look(site).zip(site.home.read());
    let (before, bytes) = before.ok_or_else(|| FileFault::other(format!("{STATE} no longer exists")))?;
    sleep(Duration::from_millis(site.rng.below(READ_MS_MAX))).await;
    let is_unchanged = look(site).is_some_and(|after| {
        let was_open = before.writer == Writer::Open || after.writer == Writer::Open;
        after.print.content == before.print.content && (may_be_open || !was_open)
    });
    if is_unchanged { Ok(bytes) } else { Err(FileFault::other(format!("{STATE} changed while it was read")).into()) }
}

/// Takes a cut, and returns its bytes or the reason why there is none. Also returns the duration of the pause.
pub(super) async fn cut(site: &Rc<Site>, pause: bool) -> (Result<(Vec<u8>, Open), Cut>, Duration) {
    if !pause {
        let copied = copy(site, false).await.map_err(|fault| Cut::Dropped(fault.to_string()));
        return (copied.map(|bytes| (bytes, Open::Nothing)), Duration::ZERO);
    }
    // The guard ends the pause, whatever happens to the agent.
    let site = site.clone();
    let paused = site.clone().spawn(async move {
        let begun = site.now();
        site.command_pause.stop();
        let copied = copy(&site, true).await;
        let has_lasted = site.command_pause.is_stopped() && site.running.borrow().is_some();
        site.command_pause.resume();
        let cut = match copied.ok().zip(look(&site)) {
            _ if !has_lasted => Err(Cut::Interrupted),
            Some((bytes, look)) if site.rng.below(EXPIRES_EVERY) > 0 => Ok((bytes, look.open)),
            _ => Err(Cut::Dropped("the pause has reached its limit".into())),
        };
        (cut, site.now().saturating_sub(begun))
    });
    paused.await.unwrap_or((Err(Cut::Interrupted), Duration::ZERO))
}

/// A state in the spool of the machine's node. It is removed on drop.
pub(super) struct Spooled {
    site: Rc<Site>,
    pub(super) file: String,
    pub(super) bytes: Arc<[u8]>,
    attributes: Option<Attributes>,
}

impl Spooled {
    pub(super) fn write(site: &Rc<Site>, bytes: Vec<u8>) -> Result<Self, Fault> {
        let (disk, file) = (&site.machine.disk, Ticket(site.rng.request().0).to_text());
        if site.spool.get() == SpoolSpace::Full || disk.with_files(|files| files.free()) < bytes.len() as u64 {
            return Err(full("write to", "the spool"));
        }
        site.ledger.staged(Digest::of(&bytes), site.behaviour.read(&bytes));
        let attributes = Attributes::try_from(String::from("mode=600")).ok();
        let spooled = Self { site: site.clone(), file, bytes: bytes.into(), attributes };
        let written = disk.write_spool_unsynced(&spooled.file, &spooled.bytes);
        written.map_err(|error| Error::unavailable(error.to_string()))?;
        Ok(spooled)
    }
}

impl StagedState for Spooled {
    fn kind(&self) -> Kind {
        Kind::File
    }

    fn size(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn attributes(&self) -> Option<&Attributes> {
        self.attributes.as_ref()
    }

    async fn digest(&self) -> Option<Digest> {
        Some(Digest::of(&self.bytes))
    }
}

impl Drop for Spooled {
    fn drop(&mut self) {
        self.site.machine.disk.remove_spool(&self.file);
    }
}
