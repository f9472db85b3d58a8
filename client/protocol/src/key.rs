//! Secret keys, and the text in which they are handed out.
//!
//! ```text
//! cairn-key:10.0.0.1:7420,10.0.0.2:7420:BASE64    a key file
//! cairn-join:10.0.0.1:7420:BASE64                 an invitation
//! ```
//!
//! `BASE64` holds the holder's secret, the cluster's public key, and a checksum of both. [`local`] finds the keys that
//! a node leaves for the users of its own machine.

pub mod local;

use std::fmt;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use base64_simd::URL_SAFE_NO_PAD;
use cairn_store::access::PublicKey;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use serde::{Deserialize, Serialize};

use crate::fault::Cause;
pub use crate::input::credentials::GLOBAL_KEY_VARIABLE;
use crate::input::{self, address};

/// The variable that names a client's key file, or holds the key itself.
pub const KEY_VARIABLE: &str = "CAIRN_KEY";
/// Maximum number of endpoints that are written into a key.
pub const ENDPOINTS_MAX: usize = 8;

/// The end of the comment with which a key file begins.
pub const COMMENT_END: &str = "Keep this file secret.";

const KEY_PREFIX: &str = "cairn-key:";
const TOKEN_PREFIX: &str = "cairn-join:";
/// Maximum size of a key file, in bytes.
const FILE_BYTES_MAX: u64 = 16 << 10;
/// The permissions that a key file must not have: any for other users, and writing for its group.
const MODE_FORBIDDEN: u32 = 0o026;

/// The seed of an Ed25519 key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub [u8; 32]);

impl Secret {
    /// Draws a new secret from the kernel.
    ///
    /// # Errors
    /// The kernel provides no randomness.
    pub fn generate() -> io::Result<Self> {
        let mut seed = [0; 32];
        // The kernel always fills up to 256 bytes completely.
        rustix::io::retry_on_intr(|| getrandom(&mut seed, GetRandomFlags::empty()))?;
        Ok(Self(seed))
    }

    /// Derives a secret for one purpose. It reveals neither `material` nor the secrets for other purposes.
    pub fn derive(material: &[u8], purpose: &str) -> Self {
        let root = blake3::derive_key("cairn 2026 keys", material);
        Self(*blake3::keyed_hash(&root, purpose.as_bytes()).as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Everything that a client needs to use a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// The client's own secret.
    pub secret: Secret,
    /// The key that the cluster's nodes must prove to hold.
    pub cluster: PublicKey,
    /// The nodes to contact if no others are specified.
    pub endpoints: Vec<String>,
}

/// Reason why a text is not a key. It never quotes the text, which may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKey {
    /// There is no line besides comments.
    #[error("it is empty, or all its lines start with #")]
    Empty,
    /// Another key follows the first.
    #[error("it contains more than one key")]
    Several,
    /// The text has neither prefix.
    #[error("it does not start with \"{KEY_PREFIX}\" or \"{TOKEN_PREFIX}\"")]
    Prefix,
    /// The length or the checksum is wrong.
    #[error("it is truncated or damaged")]
    Damaged,
}

/// A key that cannot be used, or a node that does not belong to the key's cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct KeyError {
    /// The problem.
    pub message: String,
    /// Suggested next step.
    pub hint: String,
    /// Whether the cause is a failing disk or a lack of resources, and not the key.
    pub is_transient: bool,
}

impl KeyError {
    /// Creates an error that a retry would not cure.
    pub fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: hint.into(), is_transient: false }
    }
}

impl From<KeyError> for io::Error {
    fn from(error: KeyError) -> Self {
        if error.is_transient {
            Self::other(error.message)
        } else {
            Self::new(io::ErrorKind::PermissionDenied, error)
        }
    }
}

impl Key {
    /// Returns the line for a key file.
    pub fn to_line(&self) -> String {
        self.encode(KEY_PREFIX)
    }

    /// Returns the argument for `cairnd join --token`.
    pub fn to_token(&self) -> String {
        self.encode(TOKEN_PREFIX)
    }

    fn encode(&self, prefix: &str) -> String {
        let keys = [self.secret.0, self.cluster.0].concat();
        let encoded = URL_SAFE_NO_PAD.encode_to_string([keys.as_slice(), &checksum(&keys)].concat());
        format!("{prefix}{}:{encoded}", self.endpoints.join(","))
    }

    /// Finds the key or the token in a text. It may be wrapped, quoted, or part of a command. Comments, which start
    /// with `#`, are ignored.
    ///
    /// # Errors
    /// The text does not contain exactly one intact key.
    pub fn parse(text: &str) -> Result<Self, InvalidKey> {
        let text = without_comments(input::text::bare(text));
        if text.is_empty() {
            return Err(InvalidKey::Empty);
        }
        let rest = after_prefix(&text).ok_or(InvalidKey::Prefix)?;
        // The checksum shows which colon ends the endpoints.
        let mut splits = rest.match_indices(':').map(|(colon, _)| rest.split_at(colon));
        let found = splits.find_map(|(endpoints, tail)| Some((endpoints, decode(tail.get(1..)?)?, tail)));
        let (endpoints, (secret, cluster), tail) = found.ok_or(InvalidKey::Damaged)?;
        let endpoints: Vec<String> = endpoints.split(',').map(unwrapped).filter(|item| !item.is_empty()).collect();
        // A host may be named like a prefix.
        let starts_key = |item: &String| after_prefix(item).is_some_and(|port| port.parse::<u16>().is_err());
        if after_prefix(tail).is_some() || endpoints.iter().any(starts_key) {
            return Err(InvalidKey::Several);
        }
        Ok(Self { secret, cluster, endpoints })
    }

    /// Reads a key file. In place of its path, a CI job can pass the key itself, so `path` must not be printed.
    ///
    /// # Errors
    /// The file cannot be read, other users have access to it, or it does not contain exactly one intact key.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        if let Some(text) = text_in(path) {
            return Self::parse(text).map_err(|why| {
                KeyError::new(
                    format!("cannot use the key that was given as a text: {why}"),
                    format!(
                        "set {KEY_VARIABLE} to the whole output of `cairn key new`, not in Base64, or to a file with it"
                    ),
                )
            });
        }
        let (file, about) = open(path).map_err(|error| unreadable(path, &error))?;
        Self::read_open(path, file, &about)
    }

    fn read_open(path: &Path, file: File, about: &Metadata) -> Result<Self, KeyError> {
        let bytes = read_private(path, file, about)?;
        let text = input::text::decode(&bytes).unwrap_or_else(|| String::from_utf8_lossy(&bytes).into_owned());
        Self::parse(&text).map_err(|why| {
            KeyError::new(
                format!("cannot use the key file {}: {why}", path.display()),
                "copy the file again, or replace the key with `cairn key renew NAME > FILE`",
            )
        })
    }
}

/// Length of the encoded part of a key, in bytes.
const ENCODED_BYTES: usize = 91;

/// Joins the lines that are no comments. If those have no key, it may follow a comment that has lost its line break, or
/// root's prompt. A key that was merely commented out stays hidden.
fn without_comments(text: &str) -> String {
    let join = |text: &str| -> String {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        lines.map(|line| line.trim_end_matches('\\')).collect()
    };
    let tails =
        [COMMENT_END, "# cairnd ", "# cairn-setup "].into_iter().filter_map(|lead| Some(text.split_once(lead)?.1));
    [text]
        .into_iter()
        .chain(tails)
        .map(join)
        .find(|joined| after_prefix(joined).is_some())
        .unwrap_or_else(|| join(text))
}

/// Returns the text after the first prefix of a key or a token.
fn after_prefix(text: &str) -> Option<&str> {
    let rests = [KEY_PREFIX, TOKEN_PREFIX].into_iter().filter_map(|prefix| Some(text.split_once(prefix)?.1));
    rests.max_by_key(|rest| rest.len())
}

/// Removes the blanks that a line break has left in an endpoint. Those in a socket's path may be meant.
fn unwrapped(endpoint: &str) -> String {
    if endpoint.starts_with("unix:") { endpoint.to_owned() } else { endpoint.split_whitespace().collect() }
}

/// Returns the text of a key, intact or not, that was given in place of a path.
pub fn text_in(path: &Path) -> Option<&str> {
    let is_key = |text: &str| after_prefix(text).is_some() || text.split(':').any(|part| decode(part).is_some());
    // Kubernetes prints its secrets in Base64.
    let is_encoded_key = |text: &str| {
        base64_simd::forgiving_decode_to_vec(text.as_bytes())
            .is_ok_and(|bytes| is_key(&String::from_utf8_lossy(&bytes)))
    };
    path.to_str().filter(|text| is_key(text) || is_encoded_key(text)).filter(|_| !path.exists())
}

/// Decodes the keys at the start of `text`.
fn decode(text: &str) -> Option<(Secret, PublicKey)> {
    let encoded: String = text.chars().filter(|c| !c.is_whitespace()).take(ENCODED_BYTES).collect();
    let bytes = URL_SAFE_NO_PAD.decode_to_vec(encoded).ok()?;
    let (keys, sum) = bytes.split_at_checked(64)?;
    (sum == checksum(keys)).then_some((Secret(*keys.first_chunk()?), PublicKey(*keys.last_chunk()?)))
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c(bytes).to_le_bytes()
}

/// Returns the value of [`KEY_VARIABLE`], for [`Key::read`]. An empty variable counts as unset.
pub fn named_file() -> Option<PathBuf> {
    path_in(KEY_VARIABLE)
}

/// Returns the existing file that [`GLOBAL_KEY_VARIABLE`] names.
pub fn global_key_file() -> Option<PathBuf> {
    path_in(GLOBAL_KEY_VARIABLE).filter(|file| file.exists())
}

/// Returns the path in a variable, without quotes and with `~/` expanded.
fn path_in(variable: &str) -> Option<PathBuf> {
    let named = PathBuf::from(std::env::var_os(variable).filter(|path| !path.is_empty())?);
    let unquoted = named.to_str().filter(|_| !named.exists()).map(input::text::bare);
    Some(unquoted.map(|text| input::path::expand(text.into())).unwrap_or(named))
}

/// Returns the endpoints in the key of [`KEY_VARIABLE`], if it has any.
pub fn named_endpoints() -> Option<Vec<String>> {
    let Key { endpoints, .. } = Key::read(&named_file()?).ok()?;
    (!endpoints.is_empty()).then(|| endpoints.iter().map(|endpoint| address::complete(endpoint)).collect())
}

/// Reads a small file that contains a secret.
///
/// # Errors
/// The file cannot be read, or other users have access to it.
pub fn read_secret_file(path: &Path) -> Result<Vec<u8>, KeyError> {
    let (file, about) = open(path).map_err(|error| unreadable(path, &error))?;
    read_private(path, file, &about)
}

/// Opens a file without blocking on a pipe.
fn open(path: &Path) -> io::Result<(File, Metadata)> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let about = file.metadata()?;
    Ok((file, about))
}

fn read_private(path: &Path, file: File, about: &Metadata) -> Result<Vec<u8>, KeyError> {
    let (shown, mode) = (path.display(), about.mode() & 0o777);
    if !about.is_file() || about.len() > FILE_BYTES_MAX {
        return Err(KeyError::new(
            format!("cannot use the key file {shown}: it is not a file of at most {FILE_BYTES_MAX} bytes"),
            "specify a regular file that contains only the key",
        ));
    }
    if mode & MODE_FORBIDDEN != 0 {
        return Err(KeyError::new(
            format!("cannot use the key file {shown}: other users can read or change it (mode {mode:04o})"),
            format!("run `chmod 600 {shown}`, or 640 to share it with a group"),
        ));
    }
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| unreadable(path, &error))?;
    Ok(bytes)
}

fn unreadable(path: &Path, error: &io::Error) -> KeyError {
    if text_in(path).is_some() {
        return KeyError::new(
            "a key was given where the path of a key file is expected",
            "write the key to a file with mode 600, and specify that file",
        );
    }
    let is_transient =
        matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::MFILE | Errno::NFILE | Errno::NOMEM));
    KeyError {
        is_transient,
        ..KeyError::new(
            format!("cannot read the key file {}: {}", path.display(), Cause(error)),
            "check the path, and that this user may read the file",
        )
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn key() -> Key {
        let endpoints = vec!["10.0.0.1:7420".into(), "[::1]:7420".into()];
        Key { secret: Secret([1; 32]), cluster: PublicKey([2; 32]), endpoints }
    }

    #[test]
    fn key_survives_comments_and_the_line_endings_of_editors() {
        let line = key().to_line();
        assert_eq!(line.rsplit(':').next().unwrap().len(), ENCODED_BYTES);
        for text in [line.clone(), key().to_token(), format!("\u{feff}# web\r\n\r\n  {line}  \r\n")] {
            assert_eq!(Key::parse(&text), Ok(key()), "{text}");
        }
        let bare = Key { endpoints: Vec::new(), ..key() };
        assert_eq!(Key::parse(&bare.to_line()), Ok(bare));
    }

    #[test]
    fn key_is_found_in_quotes_and_commands_and_wrapped_at_any_column() {
        let token = key().to_token();
        let mut texts = vec![
            format!("“{token}”"),
            format!("export CAIRN_KEY='{token}'"),
            format!("{{\"token\": \"{token}\"}}"),
            format!("Run this:\nh2$ cairnd join \\\n  --token {token} --adopt\nWith a package, run another command."),
            format!("# The key ci. {COMMENT_END} {token}"),
            format!("# The key ci. {COMMENT_END}\\n{token}"),
            format!("# cairnd up --token {token}"),
            token.replace("AQEB", "AQ EB").replace(',', ", "),
        ];
        for (start, end) in (1..token.len()).map(|column| token.split_at(column)) {
            texts.extend([format!("{start}\r\n  {end}"), format!("{start}\\\n{end}")]);
        }
        for text in texts {
            assert_eq!(Key::parse(&text), Ok(key()), "{text}");
        }
        let odd = Key { endpoints: vec!["cairn-key:7420".into(), "unix:/a b".into()], ..key() };
        assert_eq!(Key::parse(&odd.to_line()), Ok(odd));
    }

    #[test]
    fn every_truncation_is_refused() {
        let line = key().to_line();
        for length in 0..line.len() {
            assert!(Key::parse(&line[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn two_keys_and_a_changed_character_are_refused() {
        let line = key().to_line();
        assert_eq!(Key::parse(&format!("{line}\n{line}\n")), Err(InvalidKey::Several));
        assert_eq!(Key::parse(&format!("{line}{line}")), Err(InvalidKey::Several));
        assert_eq!(Key::parse(&format!("{line}{}", key().to_token())), Err(InvalidKey::Several));
        assert_eq!(Key::parse(&format!("{}\n{line}", &line[..60])), Err(InvalidKey::Several));
        assert_eq!(Key::parse(&line.replacen("AQEB", "AQEC", 1)), Err(InvalidKey::Damaged));
        assert_eq!(Key::parse(&format!("# {COMMENT_END}\n# {line}")), Err(InvalidKey::Empty));
        assert_eq!(Key::parse("ssh-ed25519 AAAA"), Err(InvalidKey::Prefix));
    }

    #[test]
    fn file_is_read_only_if_other_users_have_no_access() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("web.key");
        fs::write(&path, key().to_line()).unwrap();
        for (mode, is_usable) in [(0o600, true), (0o400, true), (0o640, true), (0o660, false), (0o644, false)] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            assert_eq!(Key::read(&path).is_ok(), is_usable, "{mode:o}");
        }
        assert!(Key::read(dir.path()).unwrap_err().message.contains("not a file"));
    }

    #[test]
    fn errors_and_debug_output_never_show_a_secret() {
        let line = key().to_line();
        for damaged in [&line[1..], &line[..line.len() - 1]] {
            assert!(!Key::read(Path::new(damaged)).unwrap_err().message.contains("AQEB"));
        }
        let encoded = base64_simd::STANDARD.encode_to_string(&line);
        assert!(!Key::read(Path::new(&encoded)).unwrap_err().message.contains(&encoded));
        assert!(!format!("{:?}", key()).contains("1, 1"));
    }
}
