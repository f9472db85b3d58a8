//! The key file: one secret on each line. The first encrypts, and all decrypt.

use std::fmt;
use std::str::FromStr;

/// The start of each secret's line.
const PREFIX: &str = "cairn-global:";
/// Maximum number of secrets in a key file.
const SECRETS_MAX: usize = 256;

/// The public name of a secret, which each object carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretId(pub(super) [u8; 8]);

impl fmt::Display for SecretId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// 32 random bytes. The type lacks `Debug` and `Display`, so that it cannot reach a log.
#[derive(Clone)]
pub struct Secret(pub [u8; 32]);

impl Secret {
    /// Returns its public name.
    pub fn id(&self) -> SecretId {
        let hash = blake3::derive_key("cairn 2027 history secret id", &self.0);
        SecretId(hash.first_chunk().copied().unwrap_or_default())
    }

    /// Returns its line in a key file. The id in that line reveals a typing mistake.
    pub fn line(&self) -> String {
        format!("{PREFIX}{}:{}", self.id(), blake3::Hash::from_bytes(self.0).to_hex())
    }

    fn from_line(line: &str) -> Option<Self> {
        let secret = Self(blake3::Hash::from_hex(line.rsplit_once(':')?.1).ok()?.into());
        secret.line().eq_ignore_ascii_case(line).then_some(secret)
    }
}

/// The secrets of a history.
#[derive(Clone)]
pub struct Secrets(Vec<Secret>);

impl Secrets {
    /// No secret: objects get only a checksum. No key file has this effect, not even an empty one.
    pub const UNENCRYPTED: Self = Self(Vec::new());

    pub(crate) fn writing(&self) -> Option<&Secret> {
        self.0.first()
    }

    pub(super) fn find(&self, id: SecretId) -> Option<&Secret> {
        self.0.iter().find(|secret| secret.id() == id)
    }
}

/// An invalid key file. The message never quotes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSecrets {
    /// The line with this number, counted from 1, is no secret.
    #[error("line {0} is not a complete key of the form {PREFIX}ID:SECRET")]
    Line(usize),
    /// The file has this number of secrets.
    #[error("expected 1 to {SECRETS_MAX} keys, but found {0}")]
    Count(usize),
}

impl FromStr for Secrets {
    type Err = InvalidSecrets;

    fn from_str(text: &str) -> Result<Self, InvalidSecrets> {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
        let secrets: Vec<Secret> = lines
            .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
            .map(|(line, number)| Secret::from_line(line).ok_or(InvalidSecrets::Line(number)))
            .collect::<Result<_, _>>()?;
        match secrets.len() {
            1..=SECRETS_MAX => Ok(Self(secrets)),
            count => Err(InvalidSecrets::Count(count)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_file_survives_an_editor_but_not_a_typing_mistake() {
        let secret = Secret([0xab; 32]);
        let first = |text: &str| text.parse::<Secrets>().map(|all| all.writing().unwrap().id());
        assert_eq!(first(&format!("\u{feff}# prod\r\n\r\n {} \r\n", secret.line())), Ok(secret.id()));
        assert_eq!(first(&secret.line().replacen("abab", "abba", 1)), Err(InvalidSecrets::Line(1)));
        assert_eq!(first("# none\n"), Err(InvalidSecrets::Count(0)));
    }
}
