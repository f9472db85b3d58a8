//! The configuration that `cairnd up` derives from its options and its machine, and keeps in the data directory.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::input::address::with_port;
use cairn_node::config::{Config, KEYS, is_loopback, read_text};
use cairn_store::proc;
use toml::{Table, Value};

use crate::args::UpArgs;
use crate::config_file::FILE_NAME;
use crate::data_dir::durable;
use crate::failure::{CONFIG, Failure, USAGE};
use crate::route;

const HEADER: &str = "# `cairnd config default` explains every key. When an option of `cairnd up` changes a value, this file is\n\
                      # written again, without your comments.";
/// The keys of the ports that other machines use, and their default ports.
const PORTS: [(&str, u16); 2] = [("listen.rpc", 7420), ("listen.data", 7421)];
/// Maximum length of a node's name, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// The configuration file, and the changes to it.
pub(super) struct Settings {
    dir: PathBuf,
    /// The file's text, which is empty for a new node.
    text: String,
    recorded: Table,
    /// The changes, as `KEY=VALUE`. The last one of a key counts.
    changes: Vec<String>,
}

impl Settings {
    /// Reads the file in `dir`, if there is one, and applies the options.
    pub(super) fn read(dir: &Path, args: &UpArgs) -> Result<Self, Failure> {
        let file = dir.join(FILE_NAME);
        let text = match read_text(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read.map_err(|error| {
                let hint = "run this command as the node's user, or choose another --dir";
                Failure::io(format!("cannot read {}", file.display()))(error).exit(CONFIG).hint(hint)
            })?,
        };
        // `Settings::config` reports invalid TOML, with its line.
        let recorded = text.parse().unwrap_or_default();
        let mut settings = Self { dir: std::path::absolute(dir)?, text, recorded, changes: args.set.clone() };
        let leads_here = |value: &str| settings.dir.join(value) == settings.dir;
        if !settings.changed("node.dir").or(settings.in_file("node.dir").as_deref()).is_none_or(leads_here) {
            let message = format!("node.dir names another directory than {}", dir.display());
            return Err(Failure::new(message)
                .exit(USAGE)
                .hint("pass the data directory as --dir, and omit node.dir"));
        }
        settings.set("node.dir", ".");
        // In the file, a relative path would start at the data directory.
        if let Some(path) = settings.changed("cluster.secret_file").filter(|path| Path::new(path).exists()) {
            let path = std::path::absolute(path)?;
            settings.set("cluster.secret_file", &path.to_string_lossy());
        }
        if let Some(name) = &args.name {
            settings.set("node.name", name);
        }
        if let Some(host) = &args.advertise {
            settings.advertise(host);
        }
        Ok(settings)
    }

    /// Gives a new node the name and the address that it lacks. `seeds` is empty for a new cluster.
    pub(super) fn complete(&mut self, seeds: &[String]) -> Result<(), Failure> {
        // A later start may lack the variables that describe the node.
        for key in KEYS.iter().filter(|key| key.name.starts_with("node.") || key.name.starts_with("listen.")) {
            if let Some(value) = self.get(key.name) {
                self.set(key.name, &value);
            }
        }
        if self.get("node.name").is_none() {
            let host = proc::read("sys/kernel/hostname").unwrap_or_default();
            let unusable =
                || Failure::new("the host name is not usable as a node's name").exit(USAGE).hint("pass --name");
            self.set("node.name", &name_of(&host).ok_or_else(unusable)?);
        }
        if let Some(host) = self.get("node.advertise") {
            self.advertise(&host);
            return Ok(());
        }
        let address = match self.get("listen.rpc").map(|bound| with_port(&bound, 1).parse::<SocketAddr>()) {
            // A node that listens on a host name advertises that name.
            Some(Err(_)) => None,
            Some(Ok(bound)) if !bound.ip().is_unspecified() => Some(bound.ip()),
            // An open cluster leaves loopback only on request.
            None if seeds.is_empty() && self.get("listen.insecure").as_deref() == Some("true") => None,
            _ if seeds.is_empty() => route::main_address(),
            _ => Some(route::address_towards_any(seeds)?),
        };
        if let Some(address) = address {
            self.advertise(&address.to_string());
        }
        Ok(())
    }

    /// Advertises `host`, and opens the ports that are not configured to match it.
    fn advertise(&mut self, host: &str) {
        self.set("node.advertise", host);
        for (key, port) in PORTS {
            let advertised = with_port(host, port);
            // The default stays unrecorded, so that a later --advertise can replace it.
            let is_default = ["127.0.0.1", "localhost"].contains(&host);
            if self.get(key).is_none() && !is_default {
                let everywhere = SocketAddr::new(route::wildcard(host.contains(':')), port).to_string();
                self.set(key, if is_loopback(&advertised) { &advertised } else { &everywhere });
            }
        }
    }

    /// Returns the validated configuration.
    pub(super) fn config(&self) -> Result<Config, Failure> {
        let variables = std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
        Ok(Config::parse(&self.text, &self.dir.join(FILE_NAME), &self.changes, variables)?)
    }

    /// Creates the data directory, and writes the file if a value has changed.
    pub(super) fn write(&self) -> Result<(), Failure> {
        let mut table = self.recorded.clone();
        for key in KEYS {
            if let Some(value) =
                self.changed(key.name).filter(|value| Some(*value) != self.in_file(key.name).as_deref())
                && let Some((section, name)) = key.name.split_once('.')
                && let Value::Table(section) = table.entry(section).or_insert_with(|| Table::new().into())
            {
                section.insert(name.into(), value.into());
            }
        }
        if table == self.recorded {
            return Ok(());
        }
        let written = || {
            let missing: Vec<&Path> = self.dir.ancestors().take_while(|path| !path.exists()).collect();
            self.dir.parent().map_or(Ok(()), fs::create_dir_all)?;
            DirBuilder::new().recursive(true).mode(0o750).create(&self.dir)?;
            missing.into_iter().try_for_each(durable::sync_parent)?;
            durable::write(&self.dir.join(FILE_NAME), &format!("{HEADER}\n\n{table}"))
        };
        written().map_err(|error| {
            Failure::io(format!("cannot write to {}", self.dir.display()))(error)
                .hint("pass a directory that this user can write to as --dir")
        })
    }

    fn set(&mut self, key: &str, value: &str) {
        self.changes.push(format!("{key}={value}"));
    }

    /// Returns the value that an option, a variable or the file gives to `key`.
    fn get(&self, key: &str) -> Option<String> {
        let variable = || std::env::var(KEYS.iter().find(|known| known.name == key)?.variable()).ok();
        let value = self.changed(key).map(str::to_owned).or_else(variable).or_else(|| self.in_file(key));
        value.filter(|value| !value.is_empty())
    }

    /// Returns the value that this command gives to `key`.
    pub(super) fn changed(&self, key: &str) -> Option<&str> {
        self.changes.iter().rev().find_map(|change| change.strip_prefix(key)?.strip_prefix('='))
    }

    fn in_file(&self, key: &str) -> Option<String> {
        let (section, name) = key.split_once('.')?;
        let value = self.recorded.get(section)?.get(name)?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }
}

/// Returns the first label of a host name, without the characters that a node's name cannot have.
fn name_of(host: &str) -> Option<String> {
    let label = host.chars().take_while(|letter| *letter != '.').skip_while(|letter| !letter.is_ascii_alphanumeric());
    let allowed = label.filter(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_'));
    Some(allowed.take(NAME_BYTES_MAX).collect::<String>()).filter(|name| !name.is_empty())
}
