//! Compatibility with release 0.1.0. `tests/released/0.1.0/` lists its interfaces, one item per line, with exceptions
//! in `corrected.txt`. This module reads the lists and checks JSON documents against them.
//!
//! The executables of 0.1.0 are not in the repository. `CAIRN_RELEASED` names a directory that contains
//! `0.1.0/cairnd` and `0.1.0/cairn`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice;
use std::sync::LazyLock;

use serde_json::Value;

use crate::skip::skipped;

static KEYS: LazyLock<Vec<String>> = LazyLock::new(|| list("json.txt"));

/// Returns the path of an executable of 0.1.0. If it is missing, reports the test as skipped and returns `None`.
pub fn program(name: &str) -> Option<PathBuf> {
    let folder = std::env::var_os("CAIRN_RELEASED").map(PathBuf::from);
    let found = folder.map(|folder| folder.join("0.1.0").join(name)).filter(|program| program.exists());
    if found.is_none() {
        skipped("CAIRN_RELEASED does not name a directory with the executables of 0.1.0");
    }
    found
}

/// Returns the items of a list, without comments and exceptions.
pub fn list(name: &str) -> Vec<String> {
    let corrected = lines("corrected.txt");
    lines(name).into_iter().filter(|line| !corrected.contains(line)).collect()
}

fn lines(name: &str) -> Vec<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/0.1.0").join(name);
    let text = std::fs::read_to_string(path).expect("the list can be read");
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

/// Asserts that a document has every key that 0.1.0 printed for a command, with the same type. `call` is the command, such
/// as `cairn node ls`, with or without arguments.
#[track_caller]
pub fn assert_keys(call: &str, document: &Value) {
    for line in KEYS.iter() {
        let mut words = line.rsplitn(3, ' ');
        let (Some(kind), Some(path), Some(command)) = (words.next(), words.next(), words.next()) else {
            panic!("expected a command, a key and a type: {line}");
        };
        let is_called = call.strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
        assert!(!is_called || has(document, path, kind), "0.1.0 printed `{line}`: {document}");
    }
}

/// Returns whether every value at `path`, in the notation of `json.txt`, exists and has the type `kind`.
fn has(object: &Value, path: &str, kind: &str) -> bool {
    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    let (step, is_list) = step.strip_suffix("[]").map_or((step, false), |step| (step, true));
    let (key, is_nullable) = step.strip_suffix('?').map_or((step, false), |key| (key, true));
    let values = match object.get(key) {
        None => return false,
        Some(Value::Null) => return is_nullable,
        Some(Value::Array(values)) if is_list => values.as_slice(),
        Some(_) if is_list => return false,
        Some(value) => slice::from_ref(value),
    };
    values.iter().all(|value| if rest.is_empty() { is(value, kind) } else { has(value, rest, kind) })
}

fn is(value: &Value, kind: &str) -> bool {
    match kind {
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "object" => value.is_object(),
        _ => panic!("{kind} is not a type"),
    }
}

/// Returns the command line of a Cairn program that is run with `-o json`, without the flags before the subcommand,
/// such as `cairn node ls --state up`. Returns `None` for other programs and formats.
pub(crate) fn json_call(command: &Command) -> Option<String> {
    let program = Path::new(command.get_program()).file_name()?.to_str()?;
    let mut words: Vec<&str> = command.get_args().filter_map(OsStr::to_str).collect();
    let is_json = words.windows(2).any(|pair| pair == ["-o", "json"]);
    while words.len() > 1 && words[0].starts_with('-') {
        words.drain(..2);
    }
    is_json.then(|| format!("{program} {}", words.join(" ")))
}
