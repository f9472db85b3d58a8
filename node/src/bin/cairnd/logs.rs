//! Logging of a running node, to stderr.
//!
//! The threads that do the node's work write the lines themselves, so no line is lost in a crash. If stderr is a pipe
//! that nobody reads, lines are dropped and counted, and the node keeps running.

use std::io::{self, Stderr, Write};
use std::os::fd::AsFd;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::SystemTime;

use cairn_client_views::Printable;
use cairn_node::access::gate::caller::AUDIT;
use cairn_node::config::{Log, LogFormat, log_filter};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::json;
use tracing::level_filters::LevelFilter;

/// Filter for verbose libraries, which a plain level does not override.
const LIBRARIES: &str = "warn,openraft=error,sled=error";
/// Time that a line waits for room in a full pipe: 200 ms, a third of the default election time-out.
const WRITE_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
/// Number of bytes that a writable pipe accepts without blocking (`PIPE_BUF`).
const WRITE_BYTES_MAX: usize = 4096;

/// The node's stderr, once logging is set up.
static STDERR: OnceLock<Mutex<Lossy<Stderr>>> = OnceLock::new();

/// Sets up logging. Call it once per process.
pub(crate) fn init(log: &Log) {
    // A plain level applies to Cairn's own crates. Directives are used unchanged.
    let directives = match log.level.parse::<LevelFilter>() {
        Ok(LevelFilter::OFF) => "off".into(),
        Ok(level) => {
            format!("{LIBRARIES},cairnd={level},cairn_node={level},cairn_store={level},cairn_client={level}")
        }
        Err(_) => log.level.clone(),
    };
    let directives = format!("{directives},{AUDIT}={}", if log.audit { "info" } else { "off" });
    // The directives were validated with the rest of the configuration.
    let filter = log_filter(&directives).unwrap_or_default();
    // Otherwise the subscriber reports a full disk by writing to that same disk, and panics.
    let quiet = tracing_subscriber::fmt().log_internal_errors(false);
    STDERR.get_or_init(|| Mutex::new(Lossy { out: io::stderr(), format: log.format, dropped: 0, is_torn: false }));
    let layer = quiet.with_env_filter(filter).with_writer(|| Printable(StderrWriter));
    match log.format {
        LogFormat::Text => layer.with_ansi(false).with_target(false).init(),
        LogFormat::Json => layer.json().init(),
    }
}

/// Writes to stderr. Once logging is set up, it never blocks for longer than [`WRITE_TIMEOUT`].
pub(crate) struct StderrWriter;

impl Write for StderrWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(stderr) = STDERR.get() else { return io::stderr().write(line) };
        stderr.lock().unwrap_or_else(PoisonError::into_inner).write_line(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An output that drops lines instead of blocking.
struct Lossy<W> {
    out: W,
    format: LogFormat,
    /// Number of lines dropped since the last one that was written.
    dropped: u64,
    /// Whether the output ends in the middle of a line.
    is_torn: bool,
}

impl<W: Write + AsFd> Lossy<W> {
    fn write_line(&mut self, line: &[u8]) {
        // Only the first line of a stall waits.
        if self.dropped > 0 && self.try_write(self.notice().as_bytes(), &Timespec::default()) {
            self.dropped = 0;
        }
        if self.dropped > 0 || !self.try_write(line, &WRITE_TIMEOUT) {
            self.dropped += 1;
        }
    }

    /// Returns whether all of `bytes` were written.
    fn try_write(&mut self, bytes: &[u8], timeout: &Timespec) -> bool {
        bytes.chunks(WRITE_BYTES_MAX).all(|chunk| {
            let is_ready = poll(&mut [PollFd::new(&self.out, PollFlags::OUT)], Some(timeout)) == Ok(1);
            let is_written = is_ready && self.out.write_all(chunk).is_ok();
            if is_written {
                self.is_torn = !chunk.ends_with(b"\n");
            }
            is_written
        })
    }

    /// Returns the log line that reports the dropped lines.
    fn notice(&self) -> String {
        let message = "dropped log lines that stderr did not accept";
        let timestamp = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
        let start = if self.is_torn { "\n" } else { "" };
        match self.format {
            LogFormat::Text => format!("{start}{timestamp}  WARN {message} lines={}\n", self.dropped),
            LogFormat::Json => {
                let fields = json!({"message": message, "lines": self.dropped});
                let line =
                    json!({"timestamp": timestamp, "level": "WARN", "fields": fields, "target": module_path!()});
                format!("{start}{line}\n")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn full_pipe_drops_lines_and_reports_their_number_later() {
        let (reader, out) = io::pipe().unwrap();
        let mut lossy = Lossy { out, format: LogFormat::Text, dropped: 0, is_torn: false };
        // 2 MB, which exceeds the capacity of a pipe.
        let (line, count) = (format!("{}\n", "x".repeat(999)), 2000);
        (0..count).for_each(|_| lossy.write_line(line.as_bytes()));
        let dropped = lossy.dropped;
        assert!(dropped > 0);

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        (dropped..count).for_each(|_| assert_eq!(lines.next().unwrap(), line.trim_end()));
        lossy.write_line(b"next\n");
        assert!(lines.next().unwrap().ends_with(&format!(" lines={dropped}")));
        assert_eq!(lines.next().unwrap(), "next");
    }
}
