//! Parses the calls of a channel. That takes a large share of a small save's CPU time, and a loop repeats its saves, so
//! the most recent ones are remembered.

use std::collections::VecDeque;
use std::ffi::OsString;

use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::report::Report;

use crate::args::{self, Args, Command};
use crate::commands::save::args::SaveArgs;

/// Maximum number of saves that are remembered.
const REMEMBERED_MAX: usize = 16;

pub(super) struct Parser {
    definition: clap::Command,
    remembered: VecDeque<(Vec<OsString>, Globals, Box<SaveArgs>)>,
}

impl Parser {
    pub(super) fn new() -> Self {
        Self { definition: args::command(), remembered: VecDeque::new() }
    }

    pub(super) fn parse(&mut self, words: Vec<OsString>) -> Result<Args, Report> {
        if let Some((_, globals, save)) = self.remembered.iter().find(|(earlier, ..)| *earlier == words) {
            return Ok(Args {
                globals: globals.clone(),
                command: Command::Save(save.clone()),
                is_standalone: false,
                warnings: Vec::new(),
            });
        }
        let args = args::try_parse(&mut self.definition, &words).map_err(|error| Report::usage(&error))?;
        if !is_served(&args.command) {
            return Err(Report::invalid(
                "this command needs a process of its own",
                "run it with the `cairn` program",
            ));
        }
        // The meaning of `~` in a path depends on the files that exist. The package escapes all else that expands.
        if let Command::Save(save) = &args.command
            && !words.iter().any(|word| word.as_encoded_bytes().starts_with(b"~"))
        {
            self.remembered.push_front((words, args.globals.clone(), save.clone()));
            self.remembered.truncate(REMEMBERED_MAX);
        }
        Ok(args)
    }
}

/// Returns whether a command does without the signals and the standard streams of its process.
fn is_served(command: &Command) -> bool {
    match command {
        Command::Save(save) => save.draft || save.check.is_some() || save.file.as_os_str() != "-",
        Command::Load(_) | Command::Ls(_) | Command::Show(_) | Command::History(_) | Command::Watch(_) => true,
        Command::Rm(_) | Command::Pin(_) | Command::Unpin(_) | Command::Spool => true,
        Command::Claim(_) | Command::Renew(_) | Command::Release(_) => true,
        _ => false,
    }
}
