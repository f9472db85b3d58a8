//! `cairn bench patch`: the cost of saving known ranges, as the library does it, and of loading a patched version.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Output;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{Payload, SaveOptions, Source};
use cairn_client_terminal::report::Report;
use cairn_store::digest::Digest;
use cairn_store::disk::patch_file_header;
use cairn_store::name::Name;
use cairn_store::patch::{Edit, PAGE_BYTES, Patch};
use tokio::time::sleep;

use super::args::PatchArgs;
use super::cpu;
use super::machine::MachineInfo;
use super::results::{Sheet, number};
use super::scratch::{Ground, failed};
use super::site::TestCluster;
use super::stats::{Spread, millis};
use super::status_line::Stage;

/// Size of the patches before a load, in percent of the file. A compaction starts at 50.
const LOADED_PATCHES_PERCENT: u64 = 40;
/// Interval between saves while the nodes compact.
const COMPACTING_INTERVAL: Duration = Duration::from_secs(1);
/// Time-out for all nodes to finish a compaction that is due.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn run(
    args: &PatchArgs,
    site: &TestCluster,
    ground: &Ground,
    stage: &Stage,
) -> Result<Sheet, Report> {
    site.must_be_own("patches can be measured only")?;
    let PatchArgs { size, changed, ranges, .. } = *args;
    if changed > size / 8 || changed % (ranges * PAGE_BYTES as u64) != 0 {
        let message = format!("cannot change {changed} of {size} bytes in {ranges} ranges");
        let hint = format!("change at most an eighth of --size, in ranges that are multiples of {PAGE_BYTES} bytes");
        return Err(Report::invalid(message, hint));
    }
    let machine = MachineInfo::sample(ground.dir());
    stage.say("creating the test file");
    let file = ground.random("source", size).await?;
    let facts = vec![("size_bytes", size.into()), ("changed_bytes", changed.into()), ("ranges", ranges.into())];
    let sheet = Sheet::new("patch", machine, facts).runs(args.runs.runs);
    let bench = Bench { args, site, ground, stage, file };
    let sheet = if args.load { bench.loads(sheet).await? } else { bench.saves(sheet).await? };
    let peaks = site.pids().and_then(|pids| pids.into_iter().map(cpu::peak_bytes).collect::<Option<Vec<_>>>());
    Ok(sheet.one("peak_bytes", peaks.and_then(|peaks| peaks.into_iter().max())))
}

struct Bench<'a> {
    args: &'a PatchArgs,
    site: &'a TestCluster,
    ground: &'a Ground,
    stage: &'a Stage,
    file: PathBuf,
}

/// The cost of one save, averaged from one compaction to the next.
struct Cycle {
    save_ms: Option<f64>,
    node_cpu_ms: Option<f64>,
    /// The largest value of all nodes.
    written_bytes: Option<f64>,
}

/// The times of the loads of one kind of version, in milliseconds.
#[derive(Default)]
struct Loads {
    /// To a file, on a node that has a copy.
    local: Vec<f64>,
    /// Into the storage of a node that has none.
    remote: Vec<f64>,
}

impl Bench<'_> {
    async fn saves(&self, sheet: Sheet) -> Result<Sheet, Report> {
        self.stage.say("saving the whole file");
        let mut application = Application::start(self, self.site.name("patch")?, 2).await?;
        fs::remove_file(&self.file).map_err(failed("remove", &self.file))?;
        // The first patch also turns each copy into a base.
        let first_ms = application.save().await?;
        let mut cycles = Vec::new();
        for turn in 0..self.args.runs.runs {
            self.stage.run(turn, self.args.runs.runs, "patches");
            cycles.push(self.cycle(&mut application).await?);
        }
        let each = |figure: fn(&Cycle) -> Option<f64>| Spread::of_all(cycles.iter().map(figure));
        Ok(sheet
            .one("first_save_ms", number(Some(first_ms)))
            .spread("save_ms", each(|cycle| cycle.save_ms))
            .spread("node_cpu_ms_per_save", each(|cycle| cycle.node_cpu_ms))
            .spread("written_bytes_per_save", each(|cycle| cycle.written_bytes)))
    }

    async fn cycle(&self, application: &mut Application<'_>) -> Result<Cycle, Report> {
        let written = || self.site.pids()?.into_iter().map(cpu::written_bytes).collect::<Option<Vec<_>>>();
        self.ground.settle().await?;
        let before = written();
        let (took, cpu) = cpu::during(self.site.pids(), self.save_until_compacted(application)).await;
        let took = took?;
        let saves = took.len() as f64;
        let most = written().zip(before).and_then(|(after, before)| {
            after.into_iter().zip(before).map(|(after, before)| after.saturating_sub(before)).max()
        });
        Ok(Cycle {
            save_ms: Spread::of(took).map(|took| took.median),
            node_cpu_ms: cpu.map(|cpu| millis(cpu) / saves),
            written_bytes: most.map(|bytes| bytes as f64 / saves),
        })
    }

    /// Saves patches until every node has replaced its base. Returns the time of each save in milliseconds.
    async fn save_until_compacted(&self, application: &mut Application<'_>) -> Result<Vec<f64>, Report> {
        let old = self.bases()?;
        let has_old = || old.iter().any(|base| base.exists());
        let mut took = Vec::new();
        while has_old() && took.len() as u64 * self.args.changed <= self.args.size / 2 {
            took.push(application.save().await?);
        }
        // Saves at full speed would now spread the compaction's cost over more patches than an application makes.
        let deadline = Instant::now() + COMPACTION_TIMEOUT;
        while has_old() {
            if Instant::now() >= deadline {
                let seconds = COMPACTION_TIMEOUT.as_secs();
                return Err(Report::internal(format!("the nodes have not compacted their patches in {seconds} s")));
            }
            took.push(application.save().await?);
            sleep(COMPACTING_INTERVAL).await;
        }
        Ok(took)
    }

    async fn loads(&self, sheet: Sheet) -> Result<Sheet, Report> {
        let mut plain = Loads::default();
        let mut patched = Loads::default();
        let runs = self.args.runs.runs;
        for turn in 0..runs {
            self.stage.run(turn, runs, "a plain version");
            self.load(self.site.name(&format!("plain/{turn}"))?, 0, &mut plain).await?;
            self.stage.run(turn, runs, "a patched version");
            let patches = self.args.size * LOADED_PATCHES_PERCENT / 100 / self.args.changed;
            self.load(self.site.name(&format!("patched/{turn}"))?, patches, &mut patched).await?;
        }
        let add = |sheet: Sheet, place: &str, patched: Vec<f64>, plain: Vec<f64>| {
            let [patched, plain] = [patched, plain].map(Spread::of);
            sheet.spread(format!("{place}_ms"), patched).spread(format!("plain_{place}_ms"), plain).ratio(
                &format!("{place}_ratio"),
                patched,
                plain,
            )
        };
        let sheet = add(sheet, "local", patched.local, plain.local);
        Ok(add(sheet, "remote", patched.remote, plain.remote))
    }

    /// Saves the file and a number of patches with one replica, and loads the result from disk in both ways.
    async fn load(&self, name: Name, patches: u64, loads: &mut Loads) -> Result<(), Report> {
        let mut application = Application::start(self, name.clone(), 1).await?;
        for _ in 0..patches {
            application.save().await?;
        }
        if patches > 0 {
            self.bases()?;
        }
        let out = self.ground.dir().join("loaded");
        let output = Some(Output::File { path: out.clone(), force: false, link: false });
        let options = LoadOptions { output, ..LoadOptions::new(name.clone()) };
        let local = async { application.client.load_copied(options).await.map(drop).map_err(report) };
        loads.local.push(self.time_from_disk(local).await?);
        fs::remove_file(&out).map_err(failed("remove", &out))?;

        let node = self.site.client_of(&self.site.without_copy(&name).await?.endpoint);
        // Connect first, so that the connection set-up is not measured.
        node.hello().await?;
        let remote = async { Ok(node.load(LoadOptions::new(name.clone())).await.map(drop)?) };
        loads.remote.push(self.time_from_disk(remote).await?);
        self.site.remove(&name, 0).await
    }

    /// Returns the time of a load in milliseconds, with no copy in the page cache.
    async fn time_from_disk(&self, load: impl Future<Output = Result<(), Report>>) -> Result<f64, Report> {
        self.ground.drop_caches(self.site.copies()).await?;
        let begun = Instant::now();
        load.await?;
        Ok(millis(begun.elapsed()))
    }

    /// Returns the bases of all nodes. Fails if there is none.
    fn bases(&self) -> Result<BTreeSet<PathBuf>, Report> {
        let is_base = |file: &Path| file.extension().is_some_and(|extension| extension == "base");
        let bases: BTreeSet<_> = self.site.copies().into_iter().filter(|file| is_base(file)).collect();
        if bases.is_empty() {
            let message = format!("the nodes store a version of {} bytes whole", self.args.size);
            return Err(Report::invalid(message, "increase --size"));
        }
        Ok(bases)
    }
}

/// An application that knows its changes.
struct Application<'a> {
    args: &'a PatchArgs,
    client: Client,
    name: Name,
    replicas: u8,
    /// `None` before the first save.
    newest: Option<Digest>,
}

impl<'a> Application<'a> {
    /// Saves the whole file as the first version of `name`.
    async fn start(bench: &Bench<'a>, name: Name, replicas: u8) -> Result<Self, Report> {
        let mut application =
            Self { args: bench.args, client: bench.site.client.clone(), name, replicas, newest: None };
        application.commit(Payload::Files(Source::File { path: bench.file.clone(), take: false })).await?;
        Ok(application)
    }

    /// Saves a patch with one range at a pseudo-random page in each equal part of the file. Returns the time in
    /// milliseconds.
    async fn save(&mut self) -> Result<f64, Report> {
        let PatchArgs { size, changed, ranges, .. } = *self.args;
        let page = PAGE_BYTES as u64;
        let part_pages = size / page / ranges;
        let range_pages = changed / page / ranges;
        let mut random =
            blake3::Hasher::new().update(&self.newest.map(|digest| digest.0).unwrap_or_default()).finalize_xof();
        let mut bytes = vec![0; usize::try_from(range_pages * page).unwrap_or_default()];
        let mut edits = Vec::new();
        let mut data = Vec::new();
        for part in 0..ranges {
            let mut place = [0; 8];
            random.fill(&mut place);
            random.fill(&mut bytes);
            let first_page = part * part_pages + u64::from_le_bytes(place) % (part_pages - range_pages + 1);
            edits.push(Edit::data(first_page * page..(first_page + range_pages) * page));
            data.extend_from_slice(&bytes);
        }
        let begun = Instant::now();
        let patch = Patch::checked(size, edits).map_err(|error| Report::internal(error.to_string()))?;
        let header = patch_file_header(&patch).map_err(Report::io("cannot encode a patch"))?;
        self.commit(Payload::of(header, data)).await?;
        Ok(millis(begun.elapsed()))
    }

    async fn commit(&mut self, payload: Payload) -> Result<(), Report> {
        let defaults = SaveOptions::new(self.name.clone(), payload);
        let options = SaveOptions { replicas: self.replicas, parent: self.newest, keep_as_before: true, ..defaults };
        self.newest = Some(self.client.save_payload(options).await.map_err(report)?.saved.digest);
        Ok(())
    }
}

fn report(fault: Fault) -> Report {
    let Report { message, hint, .. } = fault.into();
    Report { hint, ..Report::internal(message) }
}
