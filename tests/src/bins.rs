//! Paths of the executables and examples, which a test process builds when it first needs them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Once, OnceLock};

/// Cargo feature that enables crash points in a debug build.
pub const CRASH_POINTS: &str = "cairn-sim/crash-points";

/// The Cargo profile of the programs, also for unoptimised tests. A test in a release build uses release programs.
pub const PROFILE: &str = "optimised";

/// The variable that names a directory with `cairn` and `cairnd`, which the tests then use instead of building them.
pub const FOLDER_VARIABLE: &str = "CAIRN_TEST_BINARIES";

/// The targets that every test needs. The simulator is not among them, so a change to a node does not rebuild it.
const PROGRAMS: &[&str] = &["--bin", "cairn", "--bin", "cairnd"];

/// Returns the path of `cairnd`.
pub fn cairnd() -> PathBuf {
    folder().join("cairnd")
}

/// Returns the path of `cairn`.
pub fn cairn() -> PathBuf {
    folder().join("cairn")
}

/// Returns the path of `s3d`, the S3 server for tests.
pub fn s3d() -> PathBuf {
    static BUILT: Once = Once::new();
    build_once(&BUILT, &["--bin", "s3d"]).join("s3d")
}

/// Returns the path of an example of the client crate.
pub fn example(name: &str) -> PathBuf {
    static BUILT: Once = Once::new();
    build_once(&BUILT, &["--examples"]).join("examples").join(name)
}

/// Ensures that `cairnd` has crash points. A release build has none, so this builds and selects those of [`PROFILE`].
pub fn with_crash_points() {
    let own = own_folder();
    if is_release(&own) {
        compile(false, &[PROGRAMS, &["--examples"]].concat());
        take_from(&own.with_file_name(PROFILE));
    }
}

/// Uses the executables in `folder` without building them. Has no effect if a directory was already selected.
pub fn take_from(folder: &Path) {
    let _ = FOLDER.set(folder.to_owned());
}

/// Returns the directory of the executables, and builds them on first use.
pub fn folder() -> PathBuf {
    FOLDER.get_or_init(|| std::env::var_os(FOLDER_VARIABLE).map_or_else(build, PathBuf::from)).clone()
}

static FOLDER: OnceLock<PathBuf> = OnceLock::new();

/// Builds `cairn` and `cairnd` for a single test or for `soak`. Under `cargo test-all` they are already up to
/// date.
fn build() -> PathBuf {
    let folder = built_folder();
    compile(is_release(&folder), PROGRAMS);
    folder
}

/// Builds further `targets` beside the programs, unless those are from elsewhere. Returns their directory.
fn build_once(built: &Once, targets: &[&str]) -> PathBuf {
    let folder = folder();
    if folder == built_folder() {
        built.call_once(|| compile(is_release(&folder), targets));
    }
    folder
}

/// Returns the directory into which the programs are built.
fn built_folder() -> PathBuf {
    let own = own_folder();
    if is_release(&own) { own } else { own.with_file_name(PROFILE) }
}

/// Returns the output directory of the current Cargo profile.
pub fn own_folder() -> PathBuf {
    cairn_skip::profile_folder().expect("the path of this executable is known")
}

fn compile(release: bool, targets: &[&str]) {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--workspace", "--quiet", "--locked"]).args(targets);
    // Use the same features as `cargo test --workspace`, so that nothing is built twice.
    build.args(["--features", CRASH_POINTS]);
    build.args(["--profile", if release { "release" } else { PROFILE }]);
    forget_package(&mut build);
    let status = build.current_dir(env!("CARGO_MANIFEST_DIR")).status().expect("cargo runs");
    assert!(status.success(), "cannot build the executables");
}

/// Removes the package variables that Cargo set for this test from a command that runs Cargo. The build script of
/// `ring` would see them as a change, and `ring` and all its dependants would be rebuilt.
pub fn forget_package(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["CARGO_MANIFEST_", "CARGO_PKG_"].iter().any(|own| text.starts_with(own)) {
            command.env_remove(&name);
        }
    }
}

fn is_release(folder: &Path) -> bool {
    folder.file_name().is_some_and(|profile| profile == "release")
}
