//! The archives in `tests/released/VERSION/`, which the programs of that release have filled.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use cairn_client_files::tree::{pack, unpack};
use cairn_tests::released::Release;
use cairn_tests::{Cluster, Run};
use tempfile::TempDir;

use crate::compat::data_dir::LEFT_OUT;

/// Unpacks an archive. If it is missing and `UPDATE_FIXTURE` is set, `fill` first writes its content into a directory.
pub(super) fn unpacked(release: Release, archive: &str, fill: fn(Release, &Path)) -> TempDir {
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock();
    let archive = release.path(archive);
    if std::env::var_os("UPDATE_FIXTURE").is_some() && !archive.exists() {
        let content = TempDir::new().unwrap();
        fill(release, content.path());
        pack(content.path(), &File::create(&archive).unwrap(), &archive, &mut |_| Ok(())).unwrap();
    }
    let dir = TempDir::new().unwrap();
    let root: OwnedFd = File::open(dir.path()).unwrap().into();
    unpack(&mut File::open(archive).unwrap(), &root, dir.path()).unwrap();
    dir
}

pub(super) fn copy(from: &Path, to: &Path) {
    Run::of(Command::new("cp").arg("-a").arg(from).arg(to)).expect(0);
}

/// Copies the data directory of the dead node n1 into `content`.
pub(super) fn copy_node(cluster: &Cluster, content: &Path) {
    copy(&cluster.node("n1").dir, &content.join("n1"));
    for name in LEFT_OUT {
        let _ = fs::remove_file(content.join("n1").join(name));
    }
}
