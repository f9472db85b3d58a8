//! The attributes of a state that is a single file.

use std::os::unix::fs::MetadataExt;

use cairn_tests::{Cluster, lines};

#[test]
fn new_mode_of_a_loaded_file_is_saved_although_its_bytes_are_the_same() {
    let cluster = Cluster::start(2, 0);
    lines::save(&cluster, "app", "same");
    lines::start(&cluster, "n1", "app", &[], r#"chmod 750 "$CAIRN_STATE""#).end().expect(0);
    let loaded = cluster.scratch().join("loaded");
    lines::cairn(&cluster, "n2", &format!("load app --out {}", loaded.display())).expect(0);
    assert_eq!(loaded.metadata().unwrap().mode() & 0o777, 0o750);
}
