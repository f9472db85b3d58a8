//! Parsers of values that several commands accept.

use std::path::PathBuf;
use std::time::Duration;

use cairn_client_protocol::input::{self, duration, time};
use cairn_store::lease::{LEASE_MAX, LEASE_MIN};
use cairn_store::segment::{Epoch, Version};
use clap::ArgMatches;
use clap::builder::{PathBufValueParser, TypedValueParser};

/// Parses a version number.
pub fn version(text: &str) -> Result<Version, std::num::ParseIntError> {
    text.parse().map(Version)
}

/// Parses an epoch.
pub fn epoch(text: &str) -> Result<Epoch, std::num::ParseIntError> {
    text.parse().map(Epoch)
}

/// Parses a lease duration.
pub fn lease(text: &str) -> Result<Duration, String> {
    duration::within(text, LEASE_MIN..=LEASE_MAX)
}

/// Returns the parser of a path that a user types.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(input::path::expand)
}

/// Returns the parser of an application's state. The application might not expand the same `~`, and start empty.
pub fn state_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new()
}

/// Returns how each ambiguous duration of a command line is understood.
pub fn readings(command: &clap::Command, found: &ArgMatches) -> Vec<String> {
    // The innermost command also has the global options.
    if let Some((name, found)) = found.subcommand() {
        return command.find_subcommand(name).map(|command| readings(command, found)).unwrap_or_default();
    }
    let reading = |option: &clap::Arg| {
        let id = option.get_id().as_str();
        let reading = match option.get_value_names()?.first()?.as_str() {
            "TIME" | "TIME|never" | "WHEN" => time::reading(found.get_raw(id)?.next()?.to_str()?)?,
            _ => return None,
        };
        Some(format!("--{} {reading}", option.get_long()?))
    };
    command.get_arguments().filter_map(reading).collect()
}

/// Returns a warning for each path of a command line that a shell would have expanded.
pub fn path_warnings(found: &ArgMatches) -> Vec<String> {
    if let Some((_, found)) = found.subcommand() {
        return path_warnings(found);
    }
    found.ids().filter_map(|id| input::path::warning(found.try_get_one::<PathBuf>(id.as_str()).ok()??)).collect()
}
