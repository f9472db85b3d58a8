//! `soak power`: simulates power cuts under load by shutting file systems down without flushing their journals.
//!
//! - *Whole room*: all data directories are on one file system, which one ioctl shuts down. An fsync that races with
//!   the shutdown can falsely report success, so the history is frozen first and later replies are ignored. Separate
//!   file systems would have to be shut down one after another. The nodes that are still up could then rely on such
//!   an fsync: a leader would commit an entry and a follower would persist that. No real power cut does this.
//! - *Single machines*: each data directory is on its own file system. One, some or all nodes are suspended first, so
//!   that every fsync in progress really completes, and then their file systems are shut down. The other nodes keep
//!   running, and all replies are trusted.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_tests::site::image::{Image, run as tool, skip_reason};
use cairn_tests::site::{Host, Site};
use rustix::process::Signal;

use crate::args::{FileSystem, PowerArgs, is_over};
use crate::ground::{Ground, SMALL_LOG};
use crate::load::Workload;
use crate::report::note;
use crate::terms::Terms;

/// Path of the kernel's boot id. The soak replaces the id after each cut, as a reboot would.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Maximum number of cuts between two full audits. The data directories are checked after every cut.
const AUDIT_EVERY: u64 = 5;
/// Percentage of cuts before which a node is killed and restarted on data that is only in the page cache.
const KILL_PERCENT: u64 = 30;

pub(crate) fn run(ground: &mut Ground, args: &PowerArgs) -> anyhow::Result<()> {
    let both = [FileSystem::Ext4, FileSystem::Xfs];
    let kinds = args.fs.map_or(both.to_vec(), |fs| vec![fs]);
    if let Some(why) = kinds.iter().find_map(|fs| skip_reason(fs.name())) {
        ground.skip(why);
        return Ok(());
    }
    let clusters: Vec<_> = kinds.iter().flat_map(|fs| [(*fs, Layout::Together), (*fs, Layout::Apart)]).collect();
    let share = args.rounds.div_ceil(clusters.len() as u64);
    let seconds = args.seconds.map(|seconds| seconds / clusters.len() as u64);
    for (fs, layout) in clusters {
        if !cut_on(ground, fs, layout, share, seconds)? {
            return Ok(());
        }
    }
    Ok(())
}

/// How the data directories are distributed over file systems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// All nodes share one file system.
    Together,
    /// Each node has its own file system.
    Apart,
}

/// Runs `rounds` power cuts on one cluster. Returns false if the file system cannot be mounted on this machine.
fn cut_on(
    ground: &mut Ground,
    fs: FileSystem,
    layout: Layout,
    rounds: u64,
    seconds: Option<u64>,
) -> anyhow::Result<bool> {
    let root = ground.root().join(format!("{}-{layout:?}", fs.name()).to_lowercase());
    std::fs::create_dir_all(&root)?;
    let mut hosts = Site::plan(&root, 3, 1, &ground.settings(&[("raft.snapshot_every", "100")]), "disk/node")?;
    // Use a small log, so that older entries exist only in snapshots.
    hosts.iter_mut().for_each(|host| host.env.extend(SMALL_LOG.map(|(key, value)| (key.into(), value.into()))));
    let mut images = match mount(&root, fs.name(), layout, &hosts) {
        Ok(images) => images,
        Err(error) => {
            ground.skip(format!("cannot mount {} on a loop device: {error:#}", fs.name()));
            return Ok(false);
        }
    };
    boot(ground)?;
    // A cut can undo a client's deletion of its spool file, which is not fsynced.
    ground.checker.spooled_max = u64::MAX;
    let mut site = Site::found(hosts)?;
    let load = ground.load(&site, Workload::default())?;
    let mut terms = Terms::default();
    let begun = Instant::now();
    for round in 1..=rounds {
        if is_over(seconds, begun.elapsed()) {
            break;
        }
        let span = Duration::from_millis(ground.chance.between(300, 3000));
        terms.watch(ground, &site, span)?;
        if ground.chance.percent(KILL_PERCENT) {
            kill(ground, &mut site)?;
        }
        match layout {
            Layout::Together => room(ground, &mut site, &mut images)?,
            Layout::Apart => machines(ground, &mut site, &mut images)?,
        }
        ground.count(&format!("cuts on {}", fs.name()), 1);
        if ground.chance.percent(30) {
            ground.count("audits right after a cut", 1);
            ground.audit(&mut site, &load)?;
        } else if round % AUDIT_EVERY == 0 {
            ground.audit(&mut site, &load)?;
        } else {
            site.until_whole()?;
        }
        if round % AUDIT_EVERY == 0 {
            note(&format!("{round} cuts on {} ({layout:?})", fs.name()));
        }
    }
    ground.finish(&mut site, load)?;
    ground.reset_for_new_cluster();
    ground.checker.wrong.extend(terms.wrong);
    drop(site);
    images.into_iter().try_for_each(|mut image| image.unmount())?;
    Ok(true)
}

/// Creates and mounts the file systems for the data directories of `hosts`.
fn mount(root: &Path, fs: &str, layout: Layout, hosts: &[Host]) -> anyhow::Result<Vec<Image>> {
    let places = hosts.iter().map(|host| host.dir.parent().unwrap_or(&host.dir));
    if layout == Layout::Apart {
        let image =
            |(place, host): (&Path, &Host)| Image::make(root.join(format!("{}.img", host.name)), place, fs, None);
        return places.zip(hosts).map(image).collect();
    }
    let room = root.join("room");
    let image = Image::make(root.join("room.img"), &room, fs, None)?;
    for (place, host) in places.zip(hosts) {
        let own = room.join(host.name.as_str());
        std::fs::create_dir(&own)?;
        std::os::unix::fs::symlink(own, place)?;
    }
    Ok(vec![image])
}

/// Kills and restarts one node without a power cut, so that it continues with data that it has not synced.
fn kill(ground: &mut Ground, site: &mut Site) -> anyhow::Result<()> {
    let index = usize::try_from(ground.chance.below(site.hosts.len() as u64))?;
    ground.gather(site, index);
    site.hosts[index].kill();
    ground.count("nodes killed before a cut", 1);
    site.start(index)?;
    ground.pause(0, 300)
}

/// Cuts the power of all nodes at the same instant.
fn room(ground: &mut Ground, site: &mut Site, images: &mut [Image]) -> anyhow::Result<()> {
    (0..site.hosts.len()).for_each(|index| ground.gather(site, index));
    // Freeze the history before the cut.
    ground.book.freeze();
    images.iter().try_for_each(Image::shut_down)?;
    site.hosts.iter().for_each(|host| host.signal(Signal::KILL));
    site.hosts.iter_mut().for_each(Host::kill);
    ground.count("cuts of the whole room", 1);
    let all: Vec<usize> = (0..site.hosts.len()).collect();
    power_up(ground, site, images, &all)?;
    ground.book.thaw();
    Ok(())
}

/// Cuts the power of one, some or all machines. The others keep running.
fn machines(ground: &mut Ground, site: &mut Site, images: &mut [Image]) -> anyhow::Result<()> {
    let all = site.hosts.len();
    let count = *ground.chance.one(&[1, 1, 2, 3, all]);
    let first = usize::try_from(ground.chance.below(all as u64))?;
    let victims: Vec<usize> = (0..count).map(|nth| (first + nth) % all).collect();
    victims.iter().for_each(|index| ground.gather(site, *index));
    victims.iter().try_for_each(|index| site.hosts[*index].hold())?;
    victims.iter().try_for_each(|index| images[*index].shut_down())?;
    victims.iter().for_each(|index| site.hosts[*index].kill());
    ground.count("cuts of machines", 1);
    ground.count("machines cut", count as u64);
    let mut own: Vec<&mut Image> = Vec::new();
    for (index, image) in images.iter_mut().enumerate() {
        if victims.contains(&index) {
            own.push(image);
        }
    }
    power_up(ground, site, own, &victims)
}

/// Remounts the file systems and restarts the nodes. Checks each data directory first: everything that the cluster
/// relies on must be present without repair.
fn power_up<'a>(
    ground: &mut Ground,
    site: &mut Site,
    images: impl IntoIterator<Item = &'a mut Image>,
    hosts: &[usize],
) -> anyhow::Result<()> {
    images.into_iter().try_for_each(|image| {
        image.unmount()?;
        image.mount()
    })?;
    boot(ground)?;
    for index in hosts {
        ground.checker.check_data_dir(site, *index)?;
        ground.count("data directories checked after a cut", 1);
        ground.count("  of these, with a purged log", u64::from(site.hosts[*index].has_purged()));
    }
    if hosts.len() < site.hosts.len() {
        ground.pause(0, 1500)?;
    }
    site.start_all()
}

/// Changes the boot id, so that programs see a reboot.
fn boot(ground: &Ground) -> anyhow::Result<()> {
    let file = ground.root().join("boot_id");
    std::fs::write(&file, format!("{}\n", uuid::Uuid::now_v7()))?;
    let mounted = std::fs::read_to_string("/proc/self/mounts")?.lines().any(|line| line.contains(BOOT_ID));
    if !mounted {
        tool(Command::new("mount").arg("--bind").arg(&file).arg(BOOT_ID))?;
    }
    Ok(())
}
