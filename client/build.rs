//! Sets the version and commit that `--version` and the metric `cairn_build_info` report.
//!
//! `CAIRN_COMMIT` supplies the commit when there is no repository. Debug builds omit the commit, because every commit
//! would otherwise trigger a full rebuild.

#![allow(clippy::disallowed_methods, reason = "a build script is never simulated")]

use std::env;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=CAIRN_COMMIT");
    let commit = env::var("CAIRN_COMMIT")
        .ok()
        .or_else(|| (env::var("PROFILE").as_deref() == Ok("release")).then(checked_out).flatten());
    let commit = commit.filter(|commit| !commit.is_empty());
    let version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let build = commit.as_ref().map_or_else(|| version.clone(), |commit| format!("{version} ({commit})"));
    println!("cargo::rustc-env=CAIRN_BUILD={build}");
    println!("cargo::rustc-env=CAIRN_BUILD_COMMIT={}", commit.unwrap_or_default());
}

/// Returns the checked-out commit, and makes cargo rerun this script when it changes.
fn checked_out() -> Option<String> {
    println!("cargo::rerun-if-changed={}", git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"])?);
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(words: &[&str]) -> Option<String> {
    let output = Command::new("git").args(words).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
