//! Reaps the orphans that an agent adopts, as a subreaper or as process 1 of a container.
//!
//! The agent also has children of its own, whose exit codes other tasks wait for. Those tasks reap them at once, so a
//! child that stays a zombie is an orphan.

use std::collections::HashSet;
use std::time::Duration;

use cairn_store::proc::Process;
use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, waitid};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// Time for which a zombie is left to the task that may have started it.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);
const EXITED: WaitIdOptions = WaitIdOptions::EXITED.union(WaitIdOptions::NOHANG);

/// Reaps orphans until it is dropped. Run it on the thread that waits for the other children: it then stalls with them.
pub async fn keep_reaping() -> ! {
    let Ok(mut exits) = signal(SignalKind::child()) else { std::future::pending().await };
    loop {
        let earlier = zombies();
        if earlier.is_empty() {
            exits.recv().await;
            continue;
        }
        sleep(CLAIM_TIMEOUT).await;
        for orphan in zombies().intersection(&earlier) {
            // The call fails only if another task has reaped the process after all.
            let _ = waitid(WaitId::Pid(*orphan), EXITED);
        }
    }
}

/// Returns the children that have exited, without reaping them.
fn zombies() -> HashSet<Pid> {
    let has_exited = |children| waitid(children, EXITED | WaitIdOptions::NOWAIT).is_ok_and(|found| found.is_some());
    let candidates = match has_exited(WaitId::All) {
        false => Vec::new(),
        true if Process::lists_children() => Process::of(getpid().as_raw_nonzero()).children(),
        true => Process::ids().map(|(pid, _)| pid).collect(),
    };
    candidates.into_iter().filter_map(Pid::from_raw).filter(|pid| has_exited(WaitId::Pid(*pid))).collect()
}
