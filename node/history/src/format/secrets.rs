//! The key file: one secret on each line. The first encrypts, and all decrypt.

use std::fmt;
use std::str::FromStr;

/// The start of each secret's line.
const PREFIX: &str = "cairn-global:";
/// Length of a secret's line, in characters: the prefix, the id, a colon and the secret.
const LINE_CHARS: usize = PREFIX.len() + 16 + 1 + 64;
/// The characters that quoting and the wrapping of lines add, besides white space. No key has one.
const PADDING: &str = "\u{feff}\"'`“”‘’\\>=";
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

    /// Returns whether a text has the start of a key, even of a damaged one.
    pub fn is_meant(text: &str) -> bool {
        text.replace(is_padding, "").to_ascii_lowercase().contains(PREFIX)
    }

    /// Returns whether there is no secret.
    pub fn is_unencrypted(&self) -> bool {
        self.0.is_empty()
    }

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
        // All keys have one length, so line breaks mean nothing.
        let lines = text.lines().zip(1..).filter(|(line, _)| !line.trim_start_matches(is_padding).starts_with('#'));
        let letters = lines.flat_map(|(line, number)| line.chars().map(move |letter| (letter, number)));
        let letters: Vec<(char, usize)> = letters.filter(|(letter, _)| !is_padding(*letter)).collect();
        let secret = |key: &[(char, usize)]| {
            let line = String::from_iter(key.iter().map(|(letter, _)| letter));
            Secret::from_line(&line).ok_or(InvalidSecrets::Line(key.first().map_or(0, |(_, number)| *number)))
        };
        let secrets: Vec<Secret> = letters.chunks(LINE_CHARS).map(secret).collect::<Result<_, _>>()?;
        match secrets.len() {
            1..=SECRETS_MAX => Ok(Self(secrets)),
            count => Err(InvalidSecrets::Count(count)),
        }
    }
}

fn is_padding(letter: char) -> bool {
    letter.is_whitespace() || PADDING.contains(letter)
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

    #[test]
    fn keys_survive_quotes_and_wrapping_but_not_a_lost_part() {
        let [new, old] = [1, 2].map(|byte| Secret([byte; 32]).line());
        let count = |text: String| text.parse::<Secrets>().map(|all| all.0.len());
        let (start, end) = new.split_at(76);
        assert_eq!(count(format!("\"# prod\n{new}\n{old}\"")), Ok(2));
        assert_eq!(count(format!("> {start}=\r\n> {end} {old}")), Ok(2));
        assert_eq!(count(format!("{start}\n{old}")), Err(InvalidSecrets::Line(1)));
        assert_eq!(count(format!("{old}\n\n{end}")), Err(InvalidSecrets::Line(3)));
    }
}
