//! Describes the machine that a benchmark ran on, which is needed to interpret its figures.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::available_parallelism;

use cairn_store::proc;
use serde::Serialize;

/// The machine as the kernel reports it. Unavailable values are `null`.
#[derive(Debug, Serialize)]
pub(super) struct MachineInfo {
    cpu: Option<String>,
    cores: Option<usize>,
    memory_bytes: Option<u64>,
    kernel: Option<String>,
    file_system: Option<String>,
    /// One-minute load average before the benchmark. It reveals other work on the machine.
    load_average_before: Option<f64>,
    load_average_after: Option<f64>,
    /// Share of CPU time stolen by other virtual machines during the benchmark, from 0 to 1.
    stolen_share: Option<f64>,
    #[serde(skip)]
    before: Option<Ticks>,
}

/// Time of all CPUs since boot, in ticks.
#[derive(Clone, Copy, Debug)]
struct Ticks {
    all: u64,
    stolen: u64,
}

/// Index of the steal time in the first line of `/proc/stat`, and the number of fields that make up the total. Later
/// fields are already included in these.
const STOLEN_FIELD: usize = 7;
const FIELDS: usize = 8;

impl Ticks {
    fn sample() -> Option<Self> {
        let text = proc::read("stat").ok()?;
        let line = text.lines().next()?.strip_prefix("cpu ")?;
        let fields: Option<Vec<u64>> = line.split_whitespace().take(FIELDS).map(|field| field.parse().ok()).collect();
        let fields = fields?;
        Some(Self { all: fields.iter().sum(), stolen: *fields.get(STOLEN_FIELD)? })
    }

    fn stolen_share_since(self, before: Self) -> Option<f64> {
        let all = self.all.checked_sub(before.all).filter(|all| *all > 0)?;
        let share = self.stolen.checked_sub(before.stolen)? as f64 / all as f64;
        Some((share * 1e3).round() / 1e3)
    }
}

impl MachineInfo {
    /// Describes the machine before the benchmark. `dir` is on the file system under test.
    pub(super) fn sample(dir: &Path) -> Self {
        let cpu = proc::read("cpuinfo").ok().and_then(|text| Some(proc::field(&text, "model name")?.to_owned()));
        Self {
            cpu,
            cores: available_parallelism().ok().map(Into::into),
            memory_bytes: proc::read("meminfo").ok().and_then(|text| proc::bytes_field(&text, "MemTotal")),
            kernel: proc::read("sys/kernel/osrelease").ok(),
            file_system: file_system(dir),
            load_average_before: load_average(),
            load_average_after: None,
            stolen_share: None,
            before: Ticks::sample(),
        }
    }

    /// Adds the values that are known only after the benchmark.
    pub(super) fn finish(self) -> Self {
        let stolen = Ticks::sample().zip(self.before).and_then(|(now, before)| now.stolen_share_since(before));
        Self { load_average_after: load_average(), stolen_share: stolen, ..self }
    }

    /// Renders the description as one line.
    pub(super) fn text(&self) -> String {
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "?".into());
        let number = |value: Option<f64>| value.map_or_else(|| "?".into(), |value| value.to_string());
        let gib = self.memory_bytes.map(|bytes| ((bytes as f64 / f64::from(1 << 30)) * 10.0).round() / 10.0);
        format!(
            "{} × {}, {} GiB, Linux {}, {}; load average {} before, {} after, {} of the time stolen",
            self.cores.map_or_else(|| "?".into(), |cores| cores.to_string()),
            text(&self.cpu),
            number(gib),
            text(&self.kernel),
            text(&self.file_system),
            number(self.load_average_before),
            number(self.load_average_after),
            number(self.stolen_share),
        )
    }
}

fn load_average() -> Option<f64> {
    proc::read("loadavg").ok()?.split_whitespace().next()?.parse().ok()
}

/// Returns the type of the file system that `dir` is on.
fn file_system(dir: &Path) -> Option<String> {
    let device = fs::metadata(dir).ok()?.dev();
    let device = (rustix::fs::major(device), rustix::fs::minor(device));
    Some(proc::mounts().ok()?.into_iter().find(|mount| mount.device == device)?.kind)
}
