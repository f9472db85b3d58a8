//! The keys and the rules of the histories in global storage.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::input::bucket::NO_KEY;
use cairn_client_protocol::input::{duration, path};
use cairn_node_history::format::secrets::Secrets;

use super::{ConfigError, Values, read_text, span};
use crate::env::Objects;
use crate::history::{HistoryRole, HistorySetup};

const KEY_HINT: &str = "use the output of `cairn global key`, as a file or as text";
/// Number of consecutive hexadecimal digits from which a value is taken for a secret, even a mistyped one.
const SECRET_DIGITS_MIN: usize = 32;
/// The start of a key in Base64, in which Kubernetes prints its secrets.
const ENCODED_START: &str = "Y2Fpcm4tZ2xvYmFs";

/// The validated `global.*` keys of the layout `history`.
#[derive(Clone)]
pub struct HistoryConfig {
    /// The node's purpose. No configuration key changes it.
    pub role: HistoryRole,
    /// See [`HistorySetup::directory_id`].
    pub directory_id: u128,
    key: String,
    /// The directory of the configuration file.
    folder: PathBuf,
    every: Duration,
    retain_within: Option<Duration>,
    retain_daily: Option<u32>,
}

impl HistoryConfig {
    /// Validates the keys, and removes a secret from the values, which are printed.
    pub(super) fn take(values: &mut Values, file: &Path, is_used: bool) -> Result<Option<Self>, ConfigError> {
        let config = Self {
            role: HistoryRole::Member,
            directory_id: 0,
            key: values.text("global.key")?.into(),
            folder: file.parent().unwrap_or(Path::new("")).into(),
            every: values.parse("global.every", span)?,
            retain_within: values.parse("global.retain_within", |text| optional(text, duration::parse))?,
            retain_daily: values.parse("global.retain_daily", |text| optional(text, str::parse::<u32>))?,
        };
        if is_used && config.key.is_empty() {
            let hint = format!("{KEY_HINT}; or write \"{NO_KEY}\" to upload without encryption");
            return Err(values.wrong("global.layout", "needs global.key", &hint));
        }
        if is_secret(&config.key) {
            values.hide("global.key");
        }
        Ok(is_used.then_some(config))
    }

    /// Returns a warning if the key turns the encryption off. A template may write that value for a missing one.
    pub(super) fn warning(&self) -> Option<String> {
        (self.key == NO_KEY).then(|| format!("global.key: with \"{NO_KEY}\", the histories are not encrypted"))
    }

    /// Reads the key file.
    ///
    /// # Errors
    /// See [`read_secrets`].
    pub fn setup(&self, objects: Arc<dyn Objects>) -> Result<HistorySetup, ConfigError> {
        let Self { role, directory_id, every, retain_within, retain_daily, .. } = *self;
        Ok(HistorySetup {
            objects,
            secrets: read_secrets(&self.key, &self.folder)?,
            role,
            directory_id,
            every,
            retain_within,
            retain_daily,
        })
    }
}

impl fmt::Debug for HistoryConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HistoryConfig").field("role", &self.role).finish_non_exhaustive()
    }
}

/// Returns the secrets of a `global.key`: a path from `folder`, the text of such a file, or [`NO_KEY`].
///
/// # Errors
/// The file is unreadable or invalid. The message never quotes a secret.
pub fn read_secrets(key: &str, folder: &Path) -> Result<Secrets, ConfigError> {
    if key == NO_KEY {
        return Ok(Secrets::UNENCRYPTED);
    }
    let path = folder.join(key);
    // A directory may have a long hexadecimal name too.
    let is_text = Secrets::is_meant(key) || is_secret(key) && !key.contains('/');
    let (what, text) = match path.exists() {
        false if key.contains(ENCODED_START) => {
            return Err(ConfigError::new(
                "cannot use the encryption key: it is in Base64",
                "decode it with `base64 -d`",
            ));
        }
        false if is_text => ("the encryption key".into(), Ok(key.into())),
        _ => (format!("the key file {}", without_secrets(&path)), read_text(&path)),
    };
    let hint = path::unexpanded(Path::new(key)).filter(|_| text.is_err() && !is_secret(key));
    let hint = hint.map_or_else(|| KEY_HINT.into(), path::advice);
    let unusable = |why: &dyn fmt::Display| ConfigError::new(format!("cannot use {what}: {why}"), &hint);
    text.map_err(|error| unusable(&Cause(&error)))?.parse::<Secrets>().map_err(|error| unusable(&error))
}

fn is_secret(key: &str) -> bool {
    let mut numbers = key.split(|letter: char| !letter.is_ascii_hexdigit());
    Secrets::is_meant(key) || key.contains(ENCODED_START) || numbers.any(|digits| digits.len() >= SECRET_DIGITS_MIN)
}

/// Returns a path for display, without the components that may be a secret.
fn without_secrets(path: &Path) -> String {
    let path = path.to_string_lossy();
    Vec::from_iter(path.split('/').map(|part| if is_secret(part) { "…" } else { part })).join("/")
}

fn optional<T, E>(text: &str, parse: fn(&str) -> Result<T, E>) -> Result<Option<T>, E> {
    Some(text).filter(|text| !text.is_empty()).map(parse).transpose()
}

#[cfg(test)]
mod tests {
    use cairn_node_history::format::secrets::Secret;

    use super::*;

    #[test]
    fn error_names_the_cause_and_never_the_secret() {
        let key = Secret([0xab; 32]).line();
        let digits = "ab".repeat(32);
        for (value, words) in [
            (format!("volumes/{digits}/app.key"), "volumes/…/app.key: No such file"),
            (digits, "not a complete key"),
            (format!("{}\n{}", &key[..50], &key[50..70]), "not a complete key"),
            (format!("{ENCODED_START}abab"), "Base64"),
            ("$HOME/app.key".into(), "$HOME is not expanded"),
        ] {
            let ConfigError { message, hint } = read_secrets(&value, Path::new("/none")).map(drop).unwrap_err();
            let text = format!("{message} {hint}");
            assert!(text.contains(words) && !text.contains("abab"), "{text}");
        }
    }
}
