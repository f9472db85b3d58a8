//! Prints results and errors. Data goes to stdout, everything else to stderr.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Outcome;
use cairn_client_protocol::fault::Cause;
use cairn_client_views::{Document, Printable, View, escaped, escaped_lines};
use clap::ValueEnum;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;

use crate::channel::Channel;
use crate::report::Report;
use crate::{standalone, streams};

/// How often to check that the pipe still has a reader, while there is nothing to print.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(missing_docs, reason = "clap would add them to the help")]
pub enum Format {
    Table,
    Json,
    Jsonl,
}

/// The destination of results, notes and errors.
pub struct Output {
    format: Format,
    is_call: bool,
    is_standalone: bool,
    /// The channel of a call of `cairn serve`. `None` for the standard streams of this process.
    channel: Option<Arc<Channel>>,
    passed_file: Option<Arc<File>>,
}

impl Output {
    /// Creates an output to stdout and stderr.
    pub fn new(format: Format) -> Self {
        Self { format, is_call: false, is_standalone: false, channel: None, passed_file: None }
    }

    /// Words the output for a user without a cluster, if `is_standalone`.
    pub fn standalone(self, is_standalone: bool) -> Self {
        Self { is_standalone, ..self }
    }

    fn worded(&self, text: &str) -> String {
        if self.is_standalone { standalone::reword(text) } else { text.into() }
    }

    /// Creates the output of a call of `cairn serve`.
    pub fn of_call(channel: Arc<Channel>, passed_file: Option<File>) -> Self {
        Self { channel: Some(channel), passed_file: passed_file.map(Arc::new), ..Self::of_single_call() }
    }

    /// Creates the output of `cairn --call`.
    pub fn of_single_call() -> Self {
        Self { is_call: true, ..Self::new(Format::Jsonl) }
    }

    /// Returns whether the command is a call of the Python package.
    pub fn is_call(&self) -> bool {
        self.is_call
    }

    /// Returns whether the command runs in `cairn serve`.
    pub fn has_channel(&self) -> bool {
        self.channel.is_some()
    }

    /// Returns the file for which `-` stands in a call.
    pub fn passed_file(&self) -> Result<Arc<File>, Report> {
        let missing = || Report::invalid("this call has no standard input or output", "pass the path of a file");
        self.passed_file.clone().ok_or_else(missing)
    }

    fn stdout(&self) -> Box<dyn Write + '_> {
        match &self.channel {
            Some(channel) => Box::new(channel.stdout()),
            None => Box::new(io::stdout().lock()),
        }
    }

    fn stderr(&self) -> Box<dyn Write + '_> {
        match &self.channel {
            Some(channel) => Box::new(channel.stderr()),
            None => Box::new(streams::stderr()),
        }
    }

    /// Prints a warning to stderr, regardless of the format.
    pub fn warn(&self, warning: &str) {
        // A failed write to stderr cannot be reported.
        let _ = self.stderr().write_all(format!("warning: {}\n", escaped(&self.worded(warning))).as_bytes());
    }

    /// Returns the exit code of a command, after printing its error.
    pub fn exit_code(&self, done: Result<u8, Report>) -> u8 {
        done.unwrap_or_else(|report| {
            self.report(&report);
            report.exit
        })
    }

    /// Prints a result to stdout.
    pub fn print(&self, view: &impl View) -> Result<(), Report> {
        self.write(self.stdout(), view)
    }

    /// Prints a result to stderr, for commands that write their payload to stdout.
    pub fn print_to_stderr(&self, view: &impl View) -> Result<(), Report> {
        self.write(self.stderr(), view)
    }

    /// Returns whether notes are printed. With JSON output, stderr is reserved for the error.
    pub fn has_notes(&self) -> bool {
        self.format == Format::Table
    }

    /// Prints a line for people to stderr, except with JSON output.
    pub fn note(&self, line: impl Display) {
        if self.has_notes() {
            // A failed write to stderr cannot be reported.
            let _ = writeln!(self.stderr(), "{}", escaped_lines(&self.worded(&line.to_string())));
        }
    }

    /// Prints the text in `bytes`, regardless of the format.
    pub fn print_plain(&self, bytes: &[u8]) -> Result<(), Report> {
        write_all(self.stdout(), bytes).map(drop)
    }

    /// Prints one line of JSON, regardless of the format. Returns `false` if the pipe is closed.
    pub fn print_line(&self, line: &impl Serialize) -> Result<bool, Report> {
        let mut text = serde_json::to_string(line).map_err(cannot_print)?;
        text.push('\n');
        Ok(write_all(self.stdout(), text.as_bytes())? && self.channel.as_deref().is_none_or(Channel::send_pending))
    }

    /// Prints one item of a stream on one line. Returns `false` if the pipe is closed.
    pub fn print_item(&self, view: &impl View) -> Result<bool, Report> {
        match self.format {
            Format::Table => write_all(self.stdout(), format!("{}\n", escaped_lines(&view.table())).as_bytes()),
            _ => self.print_line(view),
        }
    }

    fn write(&self, stream: impl Write, view: &impl View) -> Result<(), Report> {
        let text = self.render(view).map_err(cannot_print)?;
        write_all(stream, text.as_bytes()).map(drop)
    }

    fn render(&self, view: &impl View) -> serde_json::Result<String> {
        let mut text = match self.format {
            Format::Table if self.is_standalone => escaped_lines(&view.standalone_table()),
            Format::Table => escaped_lines(&view.table()),
            Format::Json => serde_json::to_string_pretty(&Document::new(view))?,
            Format::Jsonl => view.lines()?.join("\n"),
        };
        if !text.is_empty() {
            text.push('\n');
        }
        Ok(text)
    }

    /// Prints an error to stderr.
    pub fn report(&self, report: &Report) {
        #[derive(Serialize)]
        struct Wrapped<'a> {
            error: Fields<'a>,
        }
        #[derive(Serialize)]
        struct Fields<'a> {
            #[serde(flatten)]
            report: &'a Report,
            transient: bool,
        }
        let reworded = self.is_standalone.then(|| standalone::reword_report(report));
        let report = reworded.as_ref().unwrap_or(report);
        let error = Fields { report, transient: report.is_transient() };
        let mut text = match self.format {
            Format::Table => format!("error: {}", escaped(&report.message)),
            _ => serde_json::to_string(&Wrapped { error }).unwrap_or_else(|error| error.to_string()),
        };
        if let (Format::Table, Some(hint)) = (self.format, &report.hint) {
            text.push_str("\nhint: ");
            text.push_str(&escaped(hint));
        }
        if self.format == Format::Table && report.outcome == Outcome::Unknown {
            text.push_str("\noutcome: unknown, the request may have taken effect");
        }
        text.push('\n');
        // A failed write to stderr cannot be reported.
        let _ = self.stderr().write_all(text.as_bytes());
    }
}

/// Copies a file to stdout, blocking until the reader has taken it. Incomplete output is an error.
pub fn print_file(file: &Path) -> Result<(), Report> {
    let mut stdout = streams::payload();
    let copied = File::open(file).and_then(|mut file| io::copy(&mut file, &mut stdout));
    copied.and_then(|_| stdout.flush()).map_err(|error| cannot_print(Cause(&error)))
}

/// Writes and flushes `bytes`. Returns `false` if the reader has closed the pipe, which is not an error.
fn write_all(mut stream: impl Write, bytes: &[u8]) -> Result<bool, Report> {
    match Printable(&mut stream).write_all(bytes).and_then(|()| stream.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Report { code: "io".into(), ..cannot_print(Cause(&error)) }),
    }
}

/// Returns the error for failed output. Its outcome is unknown, because the command may have taken effect.
fn cannot_print(error: impl Display) -> Report {
    let hint = Some("check where the output is redirected".into());
    Report { outcome: Outcome::Unknown, hint, ..Report::internal(format!("cannot print: {error}")) }
}

/// Waits until the other end of the pipe on stdout is closed.
pub async fn stdout_closed() {
    let stdout = io::stdout();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut pipe = [PollFd::new(&stdout, PollFlags::empty())];
        let polled = poll(&mut pipe, Some(&Timespec::default()));
        if polled.is_ok() && pipe.iter().any(|end| end.revents().intersects(PollFlags::ERR | PollFlags::HUP)) {
            return;
        }
    }
}
