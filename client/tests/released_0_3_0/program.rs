//! The program. It calls each function by its full name, and states the type of each result.

use std::fmt::Debug;

use cairn_client::{Digest, Patch, SaveOptions, Source, Version};

fn shared<T: Clone + Debug + Send + Sync + 'static>() {}

fn patches(parent: Digest) {
    shared::<Patch>();
    let patch: Patch = Patch::new(parent, 8192_u64);
    let patch: Patch = Patch::write(patch, 0_u64, "text");
    let patch: Patch = Patch::write(patch, 4, vec![1_u8]);
    let patch: Patch = Patch::zero(patch, 4096_u64..8192);
    let _: Source = Source::patch(patch);
}

fn bases(options: SaveOptions) {
    let options: SaveOptions = SaveOptions::base(options, "jobs/one", None);
    let _: SaveOptions = SaveOptions::base(options, String::from("jobs/one"), Some(Version::new(1)));
}
