//! Crash points, armed through environment variables. Only test builds include this module.
//!
//! `CAIRN_CRASH_POINT=NAME:N` prints a line and aborts the process when it reaches the point NAME for the N-th time.
//! `CAIRN_CRASH_CHUNK` sets the size of log chunks, and `CAIRN_CRASH_KEPT` the number of entries kept behind a
//! snapshot. Tests set small values to reach the points of chunk rotation and purging.

use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_node::config::Config;
use cairn_node::env::real::sendfile_bytes;
use cairn_node::raft::log::LogTuning;
use cairn_store::crash::{POINTS, fail};
use cairn_store::disk::direct_bytes;
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::failure::Failure;
use crate::output;

/// Prints one line per crash point: its name and the operation that reaches it.
pub(crate) fn list() -> u8 {
    POINTS.iter().for_each(|(name, way)| output::line(&format!("{name} {}", format!("{way:?}").to_lowercase())));
    0
}

/// Arms the crash point named by `CAIRN_CRASH_POINT`, and applies `CAIRN_CRASH_KEPT`.
pub(crate) fn arm(mut config: Config) -> Result<Config, Failure> {
    if let Some(kept) = variable("CAIRN_CRASH_KEPT")? {
        config.raft.log_kept = kept;
    }
    let Ok(spec) = std::env::var("CAIRN_CRASH_POINT") else { return Ok(config) };
    let parsed = spec.split_once(':').and_then(|(name, nth)| Some((name, nth.parse::<u64>().ok()?)));
    let known = |(name, nth): &(&str, u64)| *nth > 0 && POINTS.iter().any(|(known, _)| known == name);
    let Some((name, nth)) = parsed.filter(known) else {
        return Err(Failure::new(format!("CAIRN_CRASH_POINT={spec}: expected NAME:N with a known crash point")));
    };
    let passed = AtomicU64::new(0);
    let point = name.to_owned();
    let pass = move || {
        if passed.fetch_add(1, Ordering::SeqCst) + 1 == nth {
            end(&point, nth);
        }
    };
    fail::cfg_callback(name, pass).map_err(Failure::new)?;
    Ok(config)
}

/// Applies `CAIRN_CRASH_CHUNK` to the log's tuning.
pub(crate) fn tuned(tuning: LogTuning) -> Result<LogTuning, Failure> {
    Ok(LogTuning { chunk_bytes: variable("CAIRN_CRASH_CHUNK")?.unwrap_or(tuning.chunk_bytes), ..tuning })
}

fn variable<T: FromStr>(name: &str) -> Result<Option<T>, Failure> {
    let Ok(text) = std::env::var(name) else { return Ok(None) };
    let parsed = text.parse().map(Some);
    parsed.map_err(|_| Failure::new(format!("{name}={text} is not a number")))
}

/// Prints one line and aborts without unwinding or flushing, as if the process had been killed here.
#[allow(clippy::print_stderr, reason = "tests look for this line")]
fn end(name: &str, nth: u64) {
    let (sendfile, direct) = (sendfile_bytes(), direct_bytes());
    eprintln!("crash point {name}:{nth} sendfile={sendfile} direct={direct}");
    // Writing a core file would dominate the test's run time.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    std::process::abort();
}
