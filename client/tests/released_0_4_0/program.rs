//! The program. It calls each function by its full name, and states the type of each result.

use cairn_client::{Digest, Loaded};

fn stored_form(loaded: &Loaded) {
    let _: Option<u64> = Loaded::version_size(loaded);
    let _: Option<Digest> = Loaded::version_digest(loaded);
}
