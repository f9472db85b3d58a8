//! The file beside the state that lists the reported alarms, for as long as one of them stands.
//!
//! A service manager restarts the agent of a failing command every few seconds. Without the file, each agent would repeat
//! the alarm, and none would report its end. Losing the file only has that effect, so errors are ignored.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{BufReader, Read};
use std::path::PathBuf;

use cairn_client_files::blocking::blocking;

use super::alarms::Alarms;
use crate::state::StatePath;

const SUFFIX: &str = ".cairn-alarms";
/// Largest size of the file, in bytes.
const BYTES_MAX: u64 = 1 << 20;

pub(super) struct Record {
    path: PathBuf,
    /// The kinds of alarm that the file has.
    kinds: RefCell<Vec<String>>,
}

impl Record {
    pub(super) fn new(state: &StatePath) -> Self {
        Self { path: state.hidden(SUFFIX), kinds: RefCell::default() }
    }

    pub(super) async fn read(&self) -> Alarms {
        let path = self.path.clone();
        let read = move || serde_json::from_reader(BufReader::new(File::open(path).ok()?).take(BYTES_MAX)).ok();
        let alarms: Alarms = blocking(read).await.ok().flatten().unwrap_or_default();
        self.kinds.replace(alarms.kinds());
        alarms
    }

    pub(super) async fn write(&self, reported: Alarms) {
        let kinds = reported.kinds();
        if self.kinds.replace(kinds.clone()) == kinds {
            return;
        }
        let path = self.path.clone();
        let write = move || {
            // Another user may be able to put a link there.
            fs::remove_file(&path).ok();
            let file = (!kinds.is_empty()).then(|| File::create_new(&path))?.ok()?;
            serde_json::to_writer(file, &reported).ok()
        };
        let _ = blocking(write).await;
    }
}
