//! `soak eio`: `strace` makes system calls of a running node fail. A failed durable write must stop the node and is
//! never retried.

use cairn_tests::site::{SETTLE_TIMEOUT, Site};
use cairn_tests::wait::within;

use crate::args::RoundArgs;
use crate::ground::{Ground, LOCAL_FAULT_MESSAGE, SNAPSHOT_EVERY};
use crate::rounds::Rounds;
use crate::tracer::{Tracer, skip_reason};

/// System calls to fail, each with the error to inject.
const FAULTS: [(&str, &str); 7] = [
    ("fsync,fdatasync", "EIO"),
    ("fsync,fdatasync", "EIO"),
    ("pwrite64", "EIO"),
    ("rename,renameat,renameat2", "EIO"),
    ("sendfile", "EIO"),
    ("pread64", "EIO"),
    ("fallocate", "ENOSPC"),
];

pub(crate) fn run(ground: &mut Ground, args: &RoundArgs) -> anyhow::Result<()> {
    if let Some(why) = skip_reason() {
        ground.skip(why);
        return Ok(());
    }
    let hosts = Site::plan(&ground.root(), 3, 1, &ground.settings(&[SNAPSHOT_EVERY]), ".")?;
    // An injected read error looks like a copy that the disk lost after it was acknowledged.
    ground.checker.disks_lose = true;
    ground.checker.spooled_max = u64::MAX;
    let site = Site::found(hosts)?;
    Rounds::begin(ground, site)?.run(args, round)
}

fn round(rounds: &mut Rounds<'_>) -> anyhow::Result<()> {
    let index = rounds.victim()?;
    let (calls, error) = *rounds.ground.chance.one(&FAULTS);
    rounds.ground.count(&format!("{error} of {calls}"), 1);
    // Fail one of the first ten calls, and half of the time all later calls too.
    let first = rounds.ground.chance.between(1, 10);
    let when = if rounds.ground.chance.percent(50) { format!("{first}") } else { format!("{first}+") };
    let host = &rounds.site.hosts[index];
    let name = host.name.clone();
    let tracer = Tracer::attach(host, calls, &format!("error={error}:when={when}"))?;
    rounds.work(1000, 3000)?;
    let failed = tracer.detach()?;
    rounds.ground.count("  calls that failed", failed);
    if failed > 0 && calls.contains("fsync") {
        let host = &rounds.site.hosts[index];
        within(SETTLE_TIMEOUT, &format!("{name} stops after {failed} failed fsyncs"), || {
            Ok(host.output().contains(LOCAL_FAULT_MESSAGE).then_some(()))
        })?;
    }
    rounds.ground.restart_if_stopped(&mut rounds.site, index)
}
