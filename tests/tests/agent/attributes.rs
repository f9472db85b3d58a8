//! The attributes of a state that is a single file.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use cairn_tests::wait::until;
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

#[test]
fn mode_that_was_changed_during_a_stop_is_saved_while_the_command_is_idle() {
    let cluster = Cluster::start(2, 0);
    lines::start(&cluster, "n1", "app", &[], r#"echo same > "$CAIRN_STATE""#).end().expect(0);
    fs::set_permissions(cluster.scratch().join("app-on-n1"), Permissions::from_mode(0o750)).unwrap();
    let loaded = cluster.scratch().join("loaded");
    let saved_mode = || {
        lines::cairn(&cluster, "n2", &format!("load app --force --out {}", loaded.display())).expect(0);
        loaded.metadata().unwrap().mode() & 0o777
    };
    assert_ne!(saved_mode(), 0o750);
    let _agent = lines::start(&cluster, "n1", "app", &[], "exec sleep 600");
    until("the mode is saved", || (saved_mode() == 0o750).then_some(()));
}
