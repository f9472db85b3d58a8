//! Asks for confirmation before an irreversible action.

use std::io::{self, BufRead, IsTerminal, Write};

use tokio::sync::oneshot;

use crate::interruptions::interrupted;
use crate::report::Report;
use crate::streams;

/// Returns whether there is a terminal to ask on.
pub fn is_possible() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks for confirmation on the terminal. Without a terminal, returns an error that starts with `refusal`.
pub async fn confirm(question: String, refusal: String) -> Result<(), Report> {
    if is_possible() {
        return ask_user(question).await;
    }
    let hint = "pass --yes to skip the confirmation, or --dry-run to see what would happen";
    Err(Report::invalid(format!("{refusal}: confirmation requires a terminal"), hint))
}

/// Asks on the terminal. Any answer but yes is an error.
pub async fn ask_user(question: String) -> Result<(), Report> {
    let (sender, receiver) = oneshot::channel();
    // Use a plain thread: after an interruption, the runtime would wait for a blocking task that is still reading.
    std::thread::spawn(move || sender.send(ask(&question)));
    let answer = tokio::select! {
        answer = receiver => answer.map_err(io::Error::other).flatten(),
        report = interrupted() => return Err(report.without_effect()),
    };
    let answer = answer.map_err(Report::io("cannot ask for confirmation"))?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Report {
            hint: Some("answer y or yes to continue".into()),
            ..Report::internal("nothing was changed")
        }),
    }
}

fn ask(question: &str) -> io::Result<String> {
    streams::stderr().write_all(format!("{question} [y/N] ").as_bytes())?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(answer)
}
