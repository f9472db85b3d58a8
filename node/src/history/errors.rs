//! Translates the errors of a history into those of the public API.

use cairn_client_protocol::api::{Code, Error};
use cairn_node_history::format::flaw::Flaw;
use cairn_node_history::{ALIAS_FOLDER, Error as Failed};
use cairn_store::name::Name;

/// Returns the error for a failed operation on the history of `name`.
pub fn explain(name: &Name, error: Failed) -> Error {
    let message = format!("cannot use the history of {name}: {error}");
    let (code, hint) = match error {
        Failed::Store(_) | Failed::Denied(_) => {
            return Error::unavailable(message).hint("check the URL, the credentials and the network");
        }
        Failed::Local(_) | Failed::Superseded(_) | Failed::Taken | Failed::NotNext(..) => {
            return Error::unavailable(message);
        }
        Failed::Unreadable { key, flaw } if key.starts_with(ALIAS_FOLDER) => (
            if matches!(flaw, Flaw::Locked(_) | Flaw::Unencrypted) { Code::Denied } else { Code::Corrupt },
            format!("check global.key; if no key can open {key}, and no volume of that name has moved, delete it"),
        ),
        Failed::Unreadable { flaw: Flaw::Locked(_), .. } => {
            (Code::Denied, "set CAIRN_GLOBAL_KEY to the key file that has written it".into())
        }
        Failed::Unreadable { flaw: Flaw::Unencrypted, .. } => (
            Code::Denied,
            "pass --unencrypted only if you know that it was written without a key: anyone who can write to the bucket \
             can forge such an object, and that flag is what a forger would want"
                .into(),
        ),
        Failed::Unreadable { flaw: Flaw::Newer(_), .. } => (Code::Invalid, "install a newer release".into()),
        Failed::Broken { intact: Some(version), .. } => (
            Code::Corrupt,
            format!(
                "load version {version}, or continue from it: `cairn rollback {name} --to URL --version {version}`"
            ),
        ),
        Failed::Unreadable { key, .. } if key.ends_with("/head") => {
            (Code::Corrupt, format!("stop its writers, and run `cairn global verify URL {name} --repair`"))
        }
        Failed::Unreadable { .. } | Failed::Broken { .. } => {
            (Code::Corrupt, "see `cairn global verify URL`, and bring the damaged objects back".into())
        }
        Failed::NoVersion => (Code::NotFound, format!("list its versions with `cairn history {name} --from URL`")),
        Failed::Unfit(unfit) => (Code::Invalid, unfit.hint().into()),
    };
    Error::new(code, message).hint(hint)
}

pub(super) fn superseded(name: &Name) -> Error {
    Error::new(Code::Conflict, format!("another writer has taken the history of {name}"))
        .hint("check the local state for changes that were not uploaded")
}

pub(crate) fn no_history(name: &Name) -> Error {
    Error::new(Code::NotFound, format!("{name} has no history in global storage"))
}

pub(super) fn foreign(name: &Name) -> Error {
    Error::new(Code::Conflict, format!("the history of {name} belongs to another machine or cluster"))
        .hint(format!("if its writer is gone, first take it with `cairn global adopt {name} --force`"))
}
