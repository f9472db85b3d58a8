//! Short aliases for long key components. They are needed because `s3s-fs` puts the whole key, in base64, into a file
//! name.
//!
//! A component of more than 64 bytes is stored as its first 21 bytes, a `~`, and 16 hex digits of its SHA-256. An
//! append-only file maps aliases to components, one per line. The line is written before the object is stored.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use s3s::crypto::{Checksum, Sha256};
use s3s::{S3Error, S3Result, s3_error};

/// Longest key component that is stored unchanged, in bytes.
const PART_BYTES_MAX: usize = 64;

/// Bytes of the original component at the start of an alias.
const HEAD_BYTES: usize = 21;

/// Hex digits of the hash in an alias.
const DIGITS: usize = 16;

/// All aliases that were ever created.
pub(crate) struct Aliases(Mutex<Kept>);

/// The alias file and its contents.
struct Kept {
    file: File,
    /// Original components, by alias.
    parts: HashMap<String, String>,
}

impl Aliases {
    /// Reads the aliases at `path`. Drops an incomplete last line: the server was killed while writing it, so no
    /// object uses that alias.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let mut file = File::options().create(true).read(true).append(true).open(path)?;
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        text.truncate(text.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        file.set_len(text.len() as u64)?;
        let parts = serde_json::Deserializer::from_slice(&text).into_iter().collect::<Result<_, _>>()?;
        Ok(Self(Mutex::new(Kept { file, parts })))
    }

    /// Returns `key` with its long components replaced by aliases.
    pub(crate) fn short(&self, key: &str) -> S3Result<String> {
        let kept = self.kept();
        Ok(key.split('/').map(|part| kept.short(part)).collect::<S3Result<Vec<_>>>()?.join("/"))
    }

    /// Like `short`, but also records new aliases. Call it before storing an object.
    pub(crate) fn keep(&self, key: &str) -> S3Result<String> {
        let mut kept = self.kept();
        Ok(key.split('/').map(|part| kept.keep(part)).collect::<S3Result<Vec<_>>>()?.join("/"))
    }

    /// Returns the original key for the stored key `short`.
    pub(crate) fn long(&self, short: &str) -> String {
        let kept = self.kept();
        let parts = short.split('/').map(|part| kept.parts.get(part).map_or(part, String::as_str));
        parts.collect::<Vec<_>>().join("/")
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    /// Returns `part`, or its alias if it is too long. Fails if the result could collide with another component.
    fn short(&self, part: &str) -> S3Result<String> {
        if part.len() <= PART_BYTES_MAX {
            return if is_alias(part) {
                Err(s3_error!(NotImplemented, "the key component looks like an alias"))
            } else {
                Ok(part.to_owned())
            };
        }
        let (head, _) = part.split_at(part.floor_char_boundary(HEAD_BYTES));
        let hash = Sha256::checksum(part.as_bytes()).first_chunk().copied().map_or(0, u64::from_be_bytes);
        let alias = format!("{head}~{hash:0DIGITS$x}");
        match self.parts.get(&alias) {
            Some(other) if other != part => {
                Err(s3_error!(NotImplemented, "the alias of the key component is already in use"))
            }
            _ => Ok(alias),
        }
    }

    /// Like `short`, but appends a new alias to the file.
    fn keep(&mut self, part: &str) -> S3Result<String> {
        let short = self.short(part)?;
        if short != part && !self.parts.contains_key(&short) {
            let mut line = serde_json::to_vec(&(&short, part)).map_err(S3Error::internal_error)?;
            line.push(b'\n');
            self.file.write_all(&line).map_err(S3Error::internal_error)?;
            self.parts.insert(short.clone(), part.to_owned());
        }
        Ok(short)
    }
}

/// Returns whether a short component could be mistaken for an alias.
fn is_alias(part: &str) -> bool {
    part.rsplit_once('~').is_some_and(|(head, hash)| {
        head.len() <= HEAD_BYTES && hash.len() == DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}
