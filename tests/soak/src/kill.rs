//! `soak kill`: sends SIGKILL to one or more nodes of a `cairnd dev` cluster, under load and during start-up.

use std::time::{Duration, Instant};

use cairn_tests::site::Site;

use crate::args::{KillArgs, is_over};
use crate::ground::{Ground, SNAPSHOT_EVERY};
use crate::load::Workload;
use crate::report::note;

/// Percentage of rounds in which a killed node's data directory is checked.
const FSCK_PERCENT: u64 = 8;
/// Percentage of rounds in which a node is killed again during start-up.
const AGAIN_PERCENT: u64 = 15;

pub(crate) fn run(ground: &mut Ground, args: &KillArgs) -> anyhow::Result<()> {
    let mut site = Site::dev(&ground.root(), 3, 1, &ground.settings(&[SNAPSHOT_EVERY]))?;
    let load = ground.load(&site, Workload::default())?;
    let (mut kills, mut audited) = (0, 0);
    let (begun, mut auditing) = (Instant::now(), Duration::ZERO);
    while kills < args.kills && !is_over(args.seconds, begun.elapsed().saturating_sub(auditing)) {
        ground.pause(50, 1500)?;
        let victims = draw(ground, &site);
        victims.iter().for_each(|index| ground.gather(&site, *index));
        kills += kill(ground, &mut site, &victims);
        if ground.chance.percent(FSCK_PERCENT) {
            let index = *ground.chance.one(&victims);
            ground.checker.check_data_dir(&site, index)?;
            ground.count("data directories checked after a kill", 1);
        }
        ground.pause(0, 700)?;
        for index in &victims {
            site.hosts[*index].spawn(&[])?;
        }
        if ground.chance.percent(AGAIN_PERCENT) {
            ground.pause(1, 150)?;
            let index = *ground.chance.one(&victims);
            kills += kill(ground, &mut site, &[index]);
            ground.count("  kills during start-up", 1);
            site.hosts[index].spawn(&[])?;
        }
        victims.iter().try_for_each(|index| site.until_answers(*index))?;
        if kills - audited >= args.audit_every {
            audited = kills;
            let start = Instant::now();
            note(&format!("{kills} kills"));
            ground.audit(&mut site, &load)?;
            auditing += start.elapsed();
        }
    }
    ground.finish(&mut site, load)
}

/// Picks the nodes to kill: usually one, sometimes two or all.
fn draw(ground: &mut Ground, site: &Site) -> Vec<usize> {
    let all = site.hosts.len() as u64;
    let count = match ground.chance.below(100) {
        0..75 => 1,
        75..92 => 2,
        _ => all,
    };
    let first = ground.chance.below(all);
    (0..count).map(|nth| usize::try_from((first + nth) % all).unwrap_or(0)).collect()
}

fn kill(ground: &mut Ground, site: &mut Site, victims: &[usize]) -> u64 {
    // Signal all nodes first, then wait for each.
    victims.iter().for_each(|index| site.hosts[*index].signal(rustix::process::Signal::KILL));
    victims.iter().for_each(|index| site.hosts[*index].kill());
    ground.count("kills", victims.len() as u64);
    victims.len() as u64
}
