//! Unparsed configuration values and their origins.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use cairn_client_protocol::input::address;
use toml::de::DeTable;

use super::ConfigError;
use super::keys::{ConfigKey, KEYS};

/// Number of characters of an unknown name that are compared with the known ones.
const COMPARED_CHARS_MAX: usize = 64;

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The configuration file.
    File,
    /// The environment variable with this name.
    Variable(String),
    /// A `--set` flag.
    Flag,
}

/// One key's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The value as text, regardless of its type.
    pub text: String,
    /// Origin of the value.
    pub origin: Origin,
}

/// The values of all keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Values {
    file: PathBuf,
    /// Line number of each key in the file.
    lines: BTreeMap<String, usize>,
    values: BTreeMap<&'static str, Value>,
}

impl Values {
    pub(super) fn gather(
        text: &str,
        file: &Path,
        flags: &[String],
        variables: impl IntoIterator<Item = (String, String)>,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        let mut gathered = Self { file: file.into(), lines: BTreeMap::new(), values: BTreeMap::new() };
        for key in KEYS {
            if let Some(default) = key.default {
                gathered.set(key, default.into(), Origin::Default);
            }
        }
        gathered.take_file(text)?;
        gathered.take_variables(variables, warnings);
        gathered.take_flags(flags)?;
        Ok(gathered)
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// The key is required but not set.
    pub fn get(&self, key: &str) -> Result<&Value, ConfigError> {
        self.values.get(key).ok_or_else(|| {
            let (section, short) = key.split_once('.').unwrap_or(("", key));
            let hint = format!("add {short} = \"…\" under [{section}], or set {}", variable(key));
            ConfigError::new(format!("{}: {key} is not set", self.file.display()), hint)
        })
    }

    /// Returns every key with its value and origin, in the order of the example file.
    pub fn listed(&self) -> impl Iterator<Item = (&'static ConfigKey, &Value, String)> {
        KEYS.iter().filter_map(|key| {
            let value = self.values.get(key.name)?;
            let origin = match &value.origin {
                Origin::Default => "default".into(),
                Origin::File => self.place(key.name),
                Origin::Variable(name) => name.clone(),
                Origin::Flag => "flag".into(),
            };
            Some((key, value, origin))
        })
    }

    pub(super) fn hide(&mut self, key: &'static str) {
        self.values.entry(key).and_modify(|value| value.text = "(secret)".into());
    }

    pub(super) fn text(&self, key: &str) -> Result<&str, ConfigError> {
        self.get(key).map(|value| value.text.as_str())
    }

    pub(super) fn parse<'a, T, E: Display>(
        &'a self,
        key: &str,
        parse: impl FnOnce(&'a str) -> Result<T, E>,
    ) -> Result<T, ConfigError> {
        let text = self.text(key)?;
        parse(text).map_err(|error| self.wrong(key, &format!("invalid value \"{text}\""), &error.to_string()))
    }

    /// Returns an error about `key` that names the origin of its value.
    pub(super) fn wrong(&self, key: &str, what: &str, hint: &str) -> ConfigError {
        let place = match self.values.get(key).map(|value| &value.origin) {
            Some(Origin::Variable(name)) => format!("the variable {name}"),
            Some(Origin::Flag) => "--set".into(),
            _ => self.place(key),
        };
        ConfigError::new(format!("{place}: {key}: {what}"), hint)
    }

    /// Returns the file name, followed by the line number if the file sets the key.
    fn place(&self, key: &str) -> String {
        let file = self.file.display();
        self.lines.get(key).map_or_else(|| file.to_string(), |line| format!("{file}:{line}"))
    }

    fn set(&mut self, key: &ConfigKey, text: String, origin: Origin) {
        // An address without a port gets the port of its default.
        let text = match key.default.and_then(|default| default.parse::<SocketAddr>().ok()) {
            Some(default) => address::with_port(&text, default.port()),
            None => text,
        };
        self.values.insert(key.name, Value { text, origin });
    }

    fn take_file(&mut self, text: &str) -> Result<(), ConfigError> {
        let broken = |e: toml::de::Error| {
            let line = e.span().map_or_else(String::new, |span| format!(":{}", line_finder(text)(span.start)));
            ConfigError::new(
                format!("{}{line} is not valid TOML: {}", self.file.display(), e.message()),
                "fix the syntax",
            )
        };
        let table: toml::Table = text.parse().map_err(broken)?;
        self.lines = lines(text).map_err(broken)?;
        for (section, content) in &table {
            let toml::Value::Table(entries) = content else {
                return Err(unknown(section, &self.place(section)));
            };
            for (short, value) in entries {
                let name = format!("{section}.{short}");
                let key = find(&name).ok_or_else(|| unknown(&name, &self.place(&name)))?;
                let text = match value {
                    toml::Value::String(text) => text.clone(),
                    toml::Value::Integer(number) => number.to_string(),
                    toml::Value::Boolean(truth) => truth.to_string(),
                    _ => {
                        let place = self.place(&name);
                        let message = format!("{place}: {name} must be a string, an integer or a boolean");
                        return Err(ConfigError::new(message, format!("set it to {}", key.about)));
                    }
                };
                self.set(key, text, Origin::File);
            }
        }
        Ok(())
    }

    fn take_variables(&mut self, variables: impl IntoIterator<Item = (String, String)>, warnings: &mut Vec<String>) {
        for (name, text) in variables {
            if let Some(key) = KEYS.iter().find(|key| key.variable() == name) {
                self.set(key, text, Origin::Variable(name));
            } else if KEYS.iter().any(|key| name.starts_with(&section_of(&key.variable()))) {
                // Only a warning, because other software (Kubernetes, for one) sets variables with these prefixes.
                let nearest = nearest(&name, KEYS.iter().map(ConfigKey::variable)).unwrap_or_default();
                warnings
                    .push(format!("the variable {name} is unknown and ignored; the closest setting is {nearest}"));
            }
        }
    }

    fn take_flags(&mut self, flags: &[String]) -> Result<(), ConfigError> {
        for flag in flags {
            let Some((name, text)) = flag.split_once('=') else {
                return Err(ConfigError::new(format!("--set {flag} has no value"), "write --set KEY=VALUE"));
            };
            let key = find(name).ok_or_else(|| unknown(name, "--set"))?;
            self.set(key, text.into(), Origin::Flag);
        }
        Ok(())
    }
}

/// Returns the line number of every key, by its full name.
fn lines(text: &str) -> Result<BTreeMap<String, usize>, toml::de::Error> {
    let line_at = line_finder(text);
    let mut lines = BTreeMap::new();
    for (section, content) in DeTable::parse(text)?.get_ref() {
        lines.insert(section.get_ref().to_string(), line_at(section.span().start));
        for (short, _) in content.get_ref().as_table().into_iter().flatten() {
            let name = format!("{}.{}", section.get_ref(), short.get_ref());
            lines.insert(name, line_at(short.span().start));
        }
    }
    Ok(lines)
}

/// Returns a function from a byte offset to its line number, starting at 1.
fn line_finder(text: &str) -> impl Fn(usize) -> usize {
    let ends: Vec<usize> = text.match_indices('\n').map(|(end, _)| end).collect();
    move |offset| ends.partition_point(|end| *end < offset) + 1
}

fn find(name: &str) -> Option<&'static ConfigKey> {
    KEYS.iter().find(|key| key.name == name)
}

fn variable(key: &str) -> String {
    find(key).map(ConfigKey::variable).unwrap_or_default()
}

/// Returns the section prefix of a variable: `CAIRN_NODE_` for `CAIRN_NODE_NAME`.
fn section_of(variable: &str) -> String {
    variable.splitn(3, '_').take(2).map(|part| format!("{part}_")).collect()
}

fn unknown(name: &str, place: &str) -> ConfigError {
    // A name without a section is compared with the last part of each key.
    let last = |key: &ConfigKey| key.name.rsplit('.').next().map(str::to_owned).unwrap_or_default();
    let nearest = if name.contains('.') {
        nearest(name, KEYS.iter().map(|key| key.name.to_owned()))
    } else {
        nearest(name, KEYS.iter().map(last))
            .and_then(|near| KEYS.iter().find(|key| last(key) == near).map(|k| k.name.into()))
    };
    let hint = format!("the closest key is {}; `cairnd config default` shows every key", nearest.unwrap_or_default());
    ConfigError::new(format!("{place}: unknown key {name}"), hint)
}

fn nearest(name: &str, known: impl Iterator<Item = String>) -> Option<String> {
    let name: String = name.chars().take(COMPARED_CHARS_MAX).collect();
    known.min_by_key(|known| strsim::osa_distance(&name, known))
}
