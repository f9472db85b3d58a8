//! The attributes of a single file as the JSON document that the cluster stores with its version.
//!
//! Fields may be added but never changed. Names and values of extended attributes are bytes, in Base64.

use std::fs::File;
use std::io;
use std::path::Path;

use base64_simd::STANDARD_NO_PAD as BASE64;
use cairn_client_protocol::fault::FileFault;
use cairn_store::attributes::{ATTRIBUTES_BYTES_MAX, Attributes as Stored};
use serde::{Deserialize, Serialize};

use super::accounts::{Account, Accounts, Class};
use super::acl;
use super::attributes::Attributes;
use super::extended::Extended;

/// The mode bits that concern only the file's owner.
const OWNER_BITS: u32 = 0o700;

#[derive(Serialize, Deserialize)]
struct Document {
    mode: u32,
    owner: Option<(Account, Account)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    extended: Vec<(String, String)>,
    /// Names of the users and groups in the access control list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    names: Vec<((Class, u32), String)>,
}

/// Returns the attributes of the open file at `path`. Adds a warning if its extended attributes do not fit.
pub fn describe_file(file: &File, path: &Path, warnings: &mut Vec<String>) -> Result<Stored, FileFault> {
    describe_file_with(&mut Accounts::default(), file, path, warnings)
}

/// Works like [`describe_file`], with the names that `accounts` has cached.
pub fn describe_file_with(
    accounts: &mut Accounts,
    file: &File,
    path: &Path,
    warnings: &mut Vec<String>,
) -> Result<Stored, FileFault> {
    let described = Attributes::read(file, accounts).and_then(|read| read.describe(path, warnings));
    described.map_err(|error| FileFault::new("read the attributes of", path, &error))
}

impl Attributes {
    /// Works like [`describe_file`] for attributes that were read earlier.
    pub fn describe(mut self, path: &Path, warnings: &mut Vec<String>) -> io::Result<Stored> {
        if let Ok(stored) = self.encode() {
            return Ok(stored);
        }
        // Keep the access control list if it fits alone.
        self.extended.values.retain(|name, _| name == acl::ACCESS);
        let (lost, stored) = match self.encode() {
            Ok(stored) => ("extended attributes", stored),
            Err(_) => {
                // The list may deny a user what the mode allows.
                let bare = Self { mode: self.mode & OWNER_BITS, extended: Extended::default(), ..self };
                ("extended attributes and the ACL", bare.encode()?)
            }
        };
        warnings.push(format!(
            "the {lost} of {} are not saved, because they need more than {ATTRIBUTES_BYTES_MAX} bytes; save its \
             directory to keep them",
            path.display()
        ));
        Ok(stored)
    }

    /// Returns attributes that give access only to the user who loads the file.
    pub fn private() -> Self {
        Self { mode: 0o600, owner: None, extended: Extended::default() }
    }

    /// Parses stored attributes. Returns `None` if they are malformed.
    pub fn decode(stored: &Stored) -> Option<Self> {
        let Document { mode, owner, extended, names } = serde_json::from_str(stored.as_str()).ok()?;
        let bytes = |text: &str| BASE64.decode_to_vec(text).ok();
        let values = extended.iter().map(|(name, value)| bytes(name).zip(bytes(value))).collect::<Option<_>>()?;
        Some(Self { mode, owner, extended: Extended { values, names: names.into_iter().collect() } })
    }

    fn encode(&self) -> io::Result<Stored> {
        let text = |bytes: &[u8]| BASE64.encode_to_string(bytes);
        let document = Document {
            mode: self.mode,
            owner: self.owner.clone(),
            extended: self.extended.values.iter().map(|(name, value)| (text(name), text(value))).collect(),
            names: self.extended.names.clone().into_iter().collect(),
        };
        serde_json::to_string(&document)?.try_into().map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = r#"{"mode":416,"owner":[{"id":7,"name":"web"},{"id":8,"name":null}],"extended":[["dXNlci5h","AP8"]],"names":[[["User",9],"ops"]]}"#;

    fn decode(text: &str) -> Option<Attributes> {
        Attributes::decode(&text.to_owned().try_into().unwrap())
    }

    #[test]
    fn document_has_a_fixed_form() {
        let attributes = decode(DOCUMENT).unwrap();
        assert_eq!(attributes.mode, 0o640);
        assert_eq!(attributes.extended.of_users().collect::<Vec<_>>(), [(&b"user.a"[..], &[0, 255][..])]);
        assert_eq!(attributes.encode().unwrap().as_str(), DOCUMENT);
    }

    #[test]
    fn unknown_fields_are_ignored_and_malformed_ones_are_not() {
        assert_eq!(decode(r#"{"mode":384,"later":1}"#), Some(Attributes::private()));
        for malformed in ["", "{}", r#"{"mode":-1}"#, r#"{"mode":384,"extended":[["*",""]]}"#] {
            assert_eq!(decode(malformed), None, "{malformed}");
        }
    }
}
