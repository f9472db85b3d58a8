//! An application appends to a commit log without a rest, and each kind of trouble ends one log. A claim on another node
//! must then find every confirmed record, and at most one more (R25).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, ensure};
use cairn_client_protocol::api::Saved;
use cairn_client_protocol::wire::commit_log::OpenLog;
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::commit_log::Appender;
use cairn_client_requests::load::LoadOptions;
use cairn_store::disk::{encode_patch_file, log_records};
use cairn_store::id::CommitLogId;
use cairn_store::patch::{DataPatch, Edit, Patch};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::disk::Failure;
use crate::files::File;
use crate::world::Machine;

const NAME: &str = "job/state";
/// Size of the state, in bytes. Record `n` sets byte `n`.
const SIZE: usize = 8192;
/// Longest time before a trouble, in milliseconds. It has up to three folds.
const CALM_MS_MAX: u64 = 3_500;
/// Latest disk operation at which the power fails.
const OPERATIONS_MAX: u64 = 30;
/// Time in which a keeper notices that it can delete a log.
const DELETION_TIME: Duration = Duration::from_secs(3);
/// Time in which restarted nodes elect a leader, and try to close a log.
const LATE_RETURN: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
enum Trouble {
    /// A reader and then the claim arrive during the appends.
    Claim,
    /// The writer loses power in the middle of a write, and stays down.
    LostWriter,
    /// All machines lose power, and only one keeper still has its files.
    LostFiles,
    /// The same, and that keeper had stopped replying to the writer.
    SilentKeeper,
    /// All machines lose power, and the last records of two keepers rot.
    RottenEnds,
    /// All machines lose power. The writer returns late, and the only other log has been cut off.
    ShortenedLog,
    /// The closing version gets only one copy, whose machine then fails.
    LostCloser,
}

/// One log.
struct Round<'a> {
    cluster: &'a Cluster,
    first: Saved,
    /// The keepers, starting with the writer.
    keepers: Vec<String>,
    /// The node that is no keeper, and claims the name.
    successor: String,
    confirmed: Cell<usize>,
    is_stopping: Cell<bool>,
}

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    cluster.become_operator().await?;
    let mut owner = "n1".to_owned();
    for trouble in [
        Trouble::Claim,
        Trouble::LostWriter,
        Trouble::LostFiles,
        Trouble::SilentKeeper,
        Trouble::RottenEnds,
        Trouble::ShortenedLog,
        Trouble::LostCloser,
    ] {
        let round = Round::begin(&cluster, owner).await?;
        round.play(trouble).await.with_context(|| format!("{trouble:?}"))?;
        let off = cluster.machines().iter().filter(|machine| !machine.is_on());
        cluster.start(&off.map(|machine| machine.name.as_str()).collect::<Vec<_>>()).await;
        cluster.ready().await?;
        owner = round.successor;
    }
    cluster.forget(&NAME.parse()?, None);
    cluster.save(&owner, NAME, b"last").await?;
    let are_deleted = || {
        // A power failure can bring back removed files, whose last record the closed log lacks.
        cluster.machines().iter().for_each(|machine| machine.disk.remove_surplus_logs());
        cluster.machines().iter().all(|machine| parts_on(machine).is_empty())
    };
    cluster.until("the logs are deleted", || are_deleted().then_some(())).await
}

impl<'a> Round<'a> {
    async fn begin(cluster: &'a Cluster, owner: String) -> anyhow::Result<Self> {
        let first = cluster.save(&owner, NAME, &[0; SIZE]).await?;
        let keepers: Vec<String> =
            std::iter::once(owner).chain(first.replicas.iter().map(|replica| replica.node.to_string())).collect();
        let successor = cluster
            .executors_without(&[])
            .into_iter()
            .find(|node| !keepers.contains(node))
            .context("no successor")?;
        Ok(Self { cluster, first, keepers, successor, confirmed: Cell::default(), is_stopping: Cell::default() })
    }

    fn keeper(&self, index: usize) -> anyhow::Result<&Rc<Machine>> {
        self.cluster.machine(self.keepers.get(index).context("too few keepers")?)
    }

    async fn play(&self, trouble: Trouble) -> anyhow::Result<()> {
        let open = OpenLog { name: NAME.parse()?, epoch: self.first.epoch, head: self.first.version, others: 2..=2 };
        let client = self.cluster.client_for(&self.keeper(0)?.name, Duration::from_secs(3))?;
        let appender = Appender::open(&client, &open).await?;
        let take_over = async {
            self.cluster.until("a record is confirmed", || (self.confirmed.get() > 2).then_some(())).await?;
            sleep(Duration::from_millis(self.cluster.rng.below(CALM_MS_MAX))).await;
            self.cause(trouble).await?;
            self.cluster
                .client(&self.successor)?
                .claim(ClaimOptions {
                    request: self.cluster.new_request(),
                    name: NAME.parse()?,
                    lease: None,
                    if_epoch: None,
                    create: None,
                })
                .await?;
            self.load().await
        };
        let ((), found) = futures::try_join!(self.append(appender), take_over)?;
        let confirmed = self.confirmed.get();
        ensure!(
            (confirmed..=confirmed + 1).contains(&found),
            "R25: {confirmed} records were confirmed, and the successor has {found}"
        );
        Ok(())
    }

    /// Appends until the log ends.
    async fn append(&self, mut appender: Appender) -> anyhow::Result<()> {
        while !self.is_stopping.get() {
            let at = self.confirmed.get() as u64;
            let patch = Patch::checked(SIZE as u64, vec![Edit::data(at..at + 1)])?;
            let Ok((next, _)) =
                appender.append(encode_patch_file(&DataPatch { patch, data: vec![&[1]] })?.into()).await
            else {
                break;
            };
            appender = next;
            self.confirmed.set(self.confirmed.get() + 1);
        }
        Ok(())
    }

    /// Returns the number of records in the newest version.
    async fn load(&self) -> anyhow::Result<usize> {
        let options = LoadOptions { request: self.cluster.new_request(), ..LoadOptions::new(NAME.parse()?) };
        let loaded = self.cluster.client(&self.successor)?.load(options).await?;
        let bytes = self.cluster.machine(&self.successor)?.disk.read(&loaded.path)?;
        ensure!(
            bytes.len() == SIZE && bytes.is_sorted_by(|one, next| one >= next),
            "R25: a fold has skipped a record"
        );
        Ok(bytes.partition_point(|byte| *byte == 1))
    }

    async fn cause(&self, trouble: Trouble) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let writer = self.keeper(0)?;
        match trouble {
            Trouble::Claim => {
                let confirmed = self.confirmed.get();
                let found = self.load().await?;
                ensure!(found >= confirmed, "R25: a load has {found} of {confirmed} confirmed records");
            }
            Trouble::LostWriter => {
                writer.disk.fail_after(u32::try_from(1 + cluster.rng.below(OPERATIONS_MAX))?, Failure::PowerOff);
                cluster
                    .until("the power fails", || (writer.disk.failed().is_some() || !writer.is_on()).then_some(()))
                    .await?;
                cluster.crash(&[&writer.name]).await;
            }
            Trouble::LostFiles => self.cut_power(cluster.rng.index(self.keepers.len()), remove_logs).await?,
            Trouble::SilentKeeper => {
                cluster.hold(&writer.name, &self.keeper(1)?.name).await;
                sleep(Duration::from_millis(cluster.rng.below(CALM_MS_MAX / 2))).await;
                self.cut_power(1, remove_logs).await?;
            }
            Trouble::RottenEnds => self.cut_power(cluster.rng.index(self.keepers.len()), rot_last_record).await?,
            Trouble::ShortenedLog => self.shorten_log(writer).await?,
            Trouble::LostCloser => self.lose_closer(writer).await?,
        }
        Ok(())
    }

    /// Restarts all machines, and damages the logs of all keepers but one meanwhile.
    async fn cut_power(&self, spared: usize, damage: fn(&Machine) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let all: Vec<&str> = self.cluster.machines().iter().map(|machine| machine.name.as_str()).collect();
        self.cluster.crash(&all).await;
        for index in (0..self.keepers.len()).filter(|index| *index != spared) {
            damage(self.keeper(index)?)?;
        }
        self.cluster.heal().await;
        self.cluster.start(&all).await;
        self.cluster.ready().await
    }

    async fn shorten_log(&self, writer: &Machine) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let mut all: Vec<&str> = cluster.machines().iter().map(|machine| machine.name.as_str()).collect();
        cluster.crash(&all).await;
        let (path, file, offset) = last_record(self.keeper(1)?)?;
        let start = file.with(|part| part.iter().copied().take(offset).collect::<Vec<u8>>());
        self.keeper(1)?.disk.with_files(|files| {
            files.remove(&path);
            let shortened = files.create(&path, 0)?;
            files.append(&shortened, &start)?;
            shortened.sync();
            files.sync_folder("segments");
            anyhow::Ok(())
        })?;
        remove_logs(self.keeper(2)?)?;
        all.retain(|name| *name != writer.name);
        cluster.start(&all).await;
        sleep(LATE_RETURN).await;
        cluster.start(&[&writer.name]).await;
        cluster.ready().await
    }

    async fn lose_closer(&self, writer: &Machine) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let others = || cluster.machines().iter().filter(|machine| machine.name != writer.name);
        for machine in others() {
            let used = cluster.spec.disk_bytes - machine.disk.with_files(|files| files.free());
            machine.disk.set_capacity(used + cluster.spec.limits.reserve / 2);
        }
        self.is_stopping.set(true);
        let segment = self.first.segment;
        cluster
            .until("the log is closed", || writer.view().filter(|view| view.state.open_log(segment).is_none()))
            .await?;
        sleep(DELETION_TIME).await;
        cluster.crash(&[&writer.name]).await;
        others().for_each(|machine| machine.disk.set_capacity(cluster.spec.disk_bytes));
        sleep(cluster.spec.limits.down_after * 2).await;
        Ok(())
    }
}

fn parts_on(machine: &Machine) -> Vec<String> {
    machine.disk.with_files(|files| {
        files.under("segments/").filter(|path| path.ends_with(".commits")).map(Into::into).collect()
    })
}

fn remove_logs(machine: &Machine) -> anyhow::Result<()> {
    for path in parts_on(machine) {
        ensure!(machine.disk.with_files(|files| files.remove(&path)), "{path} is missing");
    }
    Ok(())
}

fn rot_last_record(machine: &Machine) -> anyhow::Result<()> {
    let (_, file, offset) = last_record(machine)?;
    Ok(file.flip(offset)?)
}

/// Returns the path and the file of the part with a machine's last record, and the offset of its patch.
fn last_record(machine: &Machine) -> anyhow::Result<(String, File, usize)> {
    let mut records = Vec::new();
    for path in parts_on(machine) {
        let log: CommitLogId = path.split(['/', '.']).nth(1).context("a part has no name")?.parse()?;
        let file = machine.disk.with_files(|files| files.open(&path))?;
        file.with(|part| {
            for (header, patch) in log_records(log, part) {
                records.push((
                    (header.base.version, header.position),
                    path.clone(),
                    file.clone(),
                    patch.as_ptr().addr() - part.as_ptr().addr(),
                ));
            }
        });
    }
    let (_, path, file, offset) = records.into_iter().max_by_key(|(order, ..)| *order).context("the log is empty")?;
    Ok((path, file, offset))
}
