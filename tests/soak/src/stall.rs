//! `soak stall`: SIGSTOP suspends a node for longer than an election takes. It then resumes as if no time had passed.

use cairn_tests::site::Site;
use rustix::process::Signal;

use crate::args::RoundArgs;
use crate::ground::{Ground, SNAPSHOT_EVERY};
use crate::rounds::Rounds;

/// Range of a suspension, in milliseconds. It exceeds the longest election time-out of 1.2 s. After 3 s the node is
/// also marked down.
const STILL_MS: (u64, u64) = (1300, 6000);

pub(crate) fn run(ground: &mut Ground, args: &RoundArgs) -> anyhow::Result<()> {
    let hosts = Site::plan(&ground.root(), 3, 1, &ground.settings(&[SNAPSHOT_EVERY]), ".")?;
    let site = Site::found(hosts)?;
    Rounds::begin(ground, site)?.run(args, |rounds| {
        let index = rounds.victim()?;
        rounds.site.hosts[index].signal(Signal::STOP);
        let watched = rounds.work(STILL_MS.0, STILL_MS.1);
        rounds.site.hosts[index].signal(Signal::CONT);
        watched
    })
}
