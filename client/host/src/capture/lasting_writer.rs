//! Finds another writer of the state while the command still runs, so that a move is refused without a restart.
//!
//! File times do not show who has written. The command is therefore paused briefly, but only if a file keeps changing
//! that another process may be writing.

use std::sync::Arc;

use cairn_client_agent::machine::Capture;
use cairn_client_cut::Suspects;

use super::{StateReader, blocking, lock};

impl StateReader {
    /// Returns a clause about a process that changes the state during a pause of the command.
    pub(crate) async fn find_lasting_writer(self: &Arc<Self>) -> Option<String> {
        // The other modes promise no pause, or end a writer's descriptors with their mount.
        let source =
            self.setup.state.source().filter(|_| matches!(self.setup.capture, Capture::Auto | Capture::Pause))?;
        let (reader, pauser) = (Arc::clone(self), self.pauser.get()?);
        let found = blocking(move |is_cancelled| {
            let launched = {
                let known = lock(&reader.known);
                known.launched.filter(|_| !known.is_own_writer)
            };
            let suspects = Suspects::find(&source, &pauser.processes(), launched)?;
            // A cut must not pause the command at the same time.
            let history = reader.history();
            let _cutter = lock(&history.cutter);
            if is_cancelled() {
                return None;
            }
            let limit = reader.setup.pause_max;
            let watch = |_: &[_]| suspects.watch(limit / 2);
            reader.setup.paused.count(limit, || pauser.pause(limit, watch)).0.ok()?
        });
        found.await.ok()?
    }
}
