//! Fuzz target for a `docker run` command, whose words are separated by spaces.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use cairn_client_service::run_command::RunCommand;

use crate::named;

/// Parses the command, and finds the sources of its mounts.
pub fn run(bytes: &[u8]) {
    let words: Vec<_> = bytes.split(|byte| *byte == b' ').map(|word| OsString::from_vec(word.into())).collect();
    match RunCommand::parse(&words) {
        Ok(command) => assert!(command.sources().all(|source| str::from_utf8(bytes).unwrap().contains(source))),
        Err(report) => assert_eq!(report.exit, 2),
    }
}

/// Returns a command with each form of an option.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    named([("all", "docker -D container run -itv a:/a:z --rm --name=x --mount src=b,dst=/b,ro=0 image -v".into())])
}
