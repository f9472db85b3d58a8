//! Compatibility with the releases. `tests/released/VERSION/` lists the interfaces that a release added, one item per
//! line, with exceptions in `corrected.txt`. This module reads the lists and checks JSON documents against them.
//!
//! The released executables are not in the repository. `CAIRN_RELEASED` names a directory that contains
//! `VERSION/cairnd` and `VERSION/cairn` for each release.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice;
use std::sync::LazyLock;

use cairn_store::level::Level;
use serde_json::Value;

use crate::skipped;

/// A release that later ones stay compatible with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The version, which also names the release's directories.
    pub version: &'static str,
    /// The level of the clusters that it creates.
    pub level: u16,
    /// Whether it has keys and the JSON service, and creates closed clusters.
    pub has_keys: bool,
}

/// Release 0.1.0.
pub const V0_1_0: Release = Release { version: "0.1.0", level: 2, has_keys: false };
/// Release 0.2.0.
pub const V0_2_0: Release = Release { version: "0.2.0", level: 3, has_keys: true };
/// Release 0.3.0.
pub const V0_3_0: Release = Release { version: "0.3.0", level: 4, has_keys: true };
/// Release 0.4.0.
pub const V0_4_0: Release = Release { version: "0.4.0", level: 5, has_keys: true };
/// All releases, oldest first.
pub const RELEASES: [Release; 4] = [V0_1_0, V0_2_0, V0_3_0, V0_4_0];

static KEYS: LazyLock<Vec<(Release, String)>> = LazyLock::new(|| list("json.txt"));

/// Makes a test for each release from each function that takes a [`Release`].
#[macro_export]
macro_rules! test_each_release {
    ($($test:ident),+ $(,)?) => {
        $crate::test_each_release!(of_0_1_0 = V0_1_0: $($test),+);
        $crate::test_each_release!(of_0_2_0 = V0_2_0: $($test),+);
        $crate::test_each_release!(of_0_3_0 = V0_3_0: $($test),+);
        $crate::test_each_release!(of_0_4_0 = V0_4_0: $($test),+);
    };
    ($module:ident = $release:ident: $($test:ident),+) => {
        mod $module {
            $(#[test]
            fn $test() {
                super::$test($crate::released::$release);
            })+
        }
    };
}

impl Release {
    /// Returns whether the release has the features of a level.
    pub fn supports(self, level: Level) -> bool {
        Level(self.level) >= level
    }

    /// Returns the path of an executable. If it is missing, reports the test as skipped and returns `None`.
    pub fn program(self, name: &str) -> Option<PathBuf> {
        let folder = std::env::var_os("CAIRN_RELEASED").map(PathBuf::from);
        let found = folder.map(|folder| folder.join(self.version).join(name)).filter(|program| program.exists());
        if found.is_none() {
            skipped(format!("CAIRN_RELEASED lacks the programs of {}: run tests/build-releases.sh", self.version));
        }
        found
    }

    /// Returns the paths of `cairnd` and `cairn`, like [`Release::program`].
    pub fn programs(self) -> Option<(PathBuf, PathBuf)> {
        Some((self.program("cairnd")?, self.program("cairn")?))
    }

    /// Returns the path of a file in the release's directory under `tests/released`.
    pub fn path(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(self.version).join(name)
    }

    /// Returns the items of a list, without comments and exceptions.
    fn items(self, name: &str) -> Vec<String> {
        let corrected = self.lines("corrected.txt");
        self.lines(name).into_iter().filter(|line| !corrected.contains(line)).collect()
    }

    fn lines(self, name: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.path(name)).expect("the list can be read");
        text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
    }
}

impl std::fmt::Display for Release {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.version)
    }
}

/// Returns the items of a list of all releases, each with the release that added it.
pub fn list(name: &str) -> Vec<(Release, String)> {
    let items = |release: Release| release.items(name).into_iter().map(move |item| (release, item));
    RELEASES.into_iter().flat_map(items).collect()
}

/// Asserts that a document has every key that a release printed for a command, with the same type. `call` is the
/// command, such as `cairn node ls`, with or without arguments.
#[track_caller]
pub fn assert_keys(call: &str, document: &Value) {
    assert_keys_of(&RELEASES, call, document);
}

/// Like [`assert_keys`], for the keys of some releases only.
#[track_caller]
pub(crate) fn assert_keys_of(releases: &[Release], call: &str, document: &Value) {
    for (release, line) in KEYS.iter().filter(|(release, _)| releases.contains(release)) {
        let mut words = line.rsplitn(3, ' ');
        let (Some(kind), Some(path), Some(command)) = (words.next(), words.next(), words.next()) else {
            panic!("expected a command, a key and a type: {line}");
        };
        let is_called = call.strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
        assert!(!is_called || has(document, path, kind), "{release} printed `{line}`: {document}");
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

/// Returns the releases whose keys a command must print: all, or up to its own if it runs a released executable.
pub(crate) fn binding(command: &Command) -> &'static [Release] {
    let folder = Path::new(command.get_program()).parent();
    let own = RELEASES.iter().position(|release| folder.is_some_and(|folder| folder.ends_with(release.version)));
    own.map_or(&RELEASES, |own| &RELEASES[..=own])
}
