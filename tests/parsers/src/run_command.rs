//! Fuzz target for a `docker run` command, whose words are separated by spaces.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use cairn_client_service::leaves_containers;
use cairn_client_service::run_command::RunCommand;

use crate::named;

/// Parses the command, and finds the sources of its mounts. Also searches it as a unit's script.
pub fn run(bytes: &[u8]) {
    let script = String::from_utf8_lossy(bytes);
    assert_eq!(leaves_containers(&script), leaves_containers(&format!("# docker start a\n{script}")));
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
