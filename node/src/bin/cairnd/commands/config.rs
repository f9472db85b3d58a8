//! `cairnd config`: checks and prints a configuration without starting a node.

use std::path::Path;

use cairn_client_views as views;
use cairn_node::config::{Config, ConfigKey, EXAMPLE, KEYS};
use cairn_store::node::NodeName;
use serde::Serialize;
use serde_json::json;

use crate::args::{ConfigCommand, NodeArgs};
use crate::commands::first_keys::{self, SharedSecret};
use crate::data_dir::{identity, role};
use crate::failure::{CONFIG, Failure};
use crate::output::{self, Format};

pub(crate) fn run(command: &ConfigCommand, format: Format) -> Result<(), Failure> {
    match command {
        ConfigCommand::Check(args) => check(args, format),
        ConfigCommand::Print(args) => print(args, format),
        ConfigCommand::Default => {
            print_default(format);
            Ok(())
        }
    }
}

/// Prints the example file, or in the JSON formats every key with its default.
fn print_default(format: Format) {
    let row = |key: &ConfigKey| {
        let value = key.default.filter(|text| !text.is_empty());
        json!({"key": key.name, "value": value, "required": key.default.is_none(), "description": key.about})
    };
    let keys: Vec<_> = KEYS.iter().map(row).collect();
    match format {
        Format::Table => output::text(EXAMPLE),
        Format::Json => {
            output::line(&format!("{:#}", json!(views::Document::new(&json!({"keys": keys, "toml": EXAMPLE})))))
        }
        Format::Jsonl => keys.iter().for_each(|key| output::line(&key.to_string())),
    }
}

/// Reads the files that the configuration names, as `init`, `join` and `start` would. Returns warnings.
fn check_files(config: &Config) -> Result<Vec<String>, Failure> {
    let invalid = |key: &str, failure: Failure| {
        Failure { message: format!("{}: {key}: {}", config.file.display(), failure.message), ..failure }.exit(CONFIG)
    };
    if let Some(file) = config.dir.ancestors().find(|path| path.exists()).filter(|path| !path.is_dir()) {
        let failure = Failure::new(format!("{} is not a directory", file.display()));
        return Err(invalid("node.dir", failure.hint("choose a directory, or a path at which one can be created")));
    }
    // This reads the files with the credentials of global storage, and connects to nothing. A failure is only a
    // warning, because the service may have variables that this shell lacks.
    let mut warnings = Vec::from_iter(config.objects().err().map(|error| error.message));
    if let Some((history, objects)) = config.history.as_ref().zip(config.objects().ok().flatten()) {
        history.setup(objects)?;
    }
    if let Err(failure) = SharedSecret::read(config) {
        let failure = invalid("cluster.secret_file", failure);
        if matches!(identity(&config.dir), Ok(None)) {
            return Err(failure);
        }
        warnings.push(format!("{}; a node that has joined starts without this file", failure.message));
    }
    Ok(warnings)
}

/// JSON output of `config check` for a valid configuration.
#[derive(Serialize)]
struct Usable<'a> {
    file: &'a Path,
    node: &'a NodeName,
    dir: &'a Path,
    warnings: &'a [String],
}

fn check(args: &NodeArgs, format: Format) -> Result<(), Failure> {
    let mut config = args.read()?;
    role::check(&config)?;
    config.warnings.extend(check_files(&config)?);
    first_keys::check_exposure(&mut config)?;
    config.warnings.extend(config.dir_warning());
    config.warnings.extend(config.tier_warning());
    let Config { file, name, dir, warnings, .. } = &config;
    if format != Format::Table {
        let usable = Usable { file, node: name, dir, warnings };
        output::line(&serde_json::to_string(&views::Document::new(&usable)).map_err(cannot_print)?);
        return Ok(());
    }
    output::warn(&config.warnings, format);
    output::line(&format!("{} is valid: node {name}, data directory {}", file.display(), dir.display()));
    Ok(())
}

#[derive(Serialize)]
struct Row<'a> {
    key: &'a str,
    /// `None` if the key is not set.
    value: Option<&'a str>,
    origin: String,
}

#[derive(Serialize)]
struct ConfigOutput<'a> {
    keys: Vec<Row<'a>>,
}

fn print(args: &NodeArgs, format: Format) -> Result<(), Failure> {
    let config = args.read()?;
    output::warn(&config.warnings, format);
    let listed = config.values.listed();
    // An empty `listen.unix` is a real setting: it disables the socket.
    let is_set = |key: &str, text: &str| !text.is_empty() || key == "listen.unix";
    let rows = listed.map(|(key, value, origin)| {
        let value = Some(value.text.as_str()).filter(|text| is_set(key.name, text));
        Row { key: key.name, value, origin }
    });
    let document = ConfigOutput { keys: rows.collect() };
    match format {
        Format::Table => output::line(&table(document)),
        Format::Json => {
            output::line(&serde_json::to_string_pretty(&views::Document::new(&document)).map_err(cannot_print)?)
        }
        Format::Jsonl => {
            let lines: Result<Vec<_>, _> = document.keys.iter().map(serde_json::to_string).collect();
            output::line(&lines.map_err(cannot_print)?.join("\n"));
        }
    }
    Ok(())
}

fn cannot_print(error: serde_json::Error) -> Failure {
    Failure::new(format!("cannot print: {error}"))
}

fn table(document: ConfigOutput<'_>) -> String {
    let shown = |value: Option<&str>| value.filter(|text| !text.is_empty()).unwrap_or("-").to_owned();
    let rows = document.keys.into_iter().map(|row| [row.key.to_owned(), shown(row.value), row.origin]);
    output::table(["KEY", "VALUE", "ORIGIN"], rows)
}
