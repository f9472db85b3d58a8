//! Saves the image of a directory without an agent, and checks its tar stream.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_cut::write_image;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_client_requests::spool::SpoolFile;

use crate::cluster::Cluster;
use crate::files::{self, BLOCK};

/// Creates a directory with a large and a small file.
pub fn directory(cluster: &Cluster) -> PathBuf {
    let directory = cluster.scratch().join("directory");
    fs::create_dir(&directory).expect("the test's own data");
    files::random(&directory, "large", 3 * BLOCK + 5, 1);
    files::random(&directory, "small", 100, 2);
    directory
}

/// Saves the image of a directory as `state` on n1. `alter` may change the image first.
pub fn save_image(cluster: &Cluster, directory: &Path, alter: impl FnOnce(&SpoolFile)) {
    tokio::runtime::Runtime::new().expect("the test's own data").block_on(async {
        let client = Client::new(vec![cluster.node("n1").endpoint], Duration::from_secs(30));
        let file = client.spool().await.expect("the test's own data").writer().expect("the test's own data");
        write_image(directory, file.file()).expect("the test's own data");
        alter(&file);
        let options =
            SaveOptions::new("state".parse().expect("the test's own data"), Source::Spooled(file.commit_tree()));
        client.save_version(SaveOptions { keep: 9, ..options }).await.expect("the test's own data");
    });
}

/// Asserts that a tar stream has the files of a directory.
#[track_caller]
pub fn assert_tar_of(directory: &Path, stream: &[u8]) {
    let mut names = Vec::new();
    for mut entry in tar::Archive::new(stream)
        .entries()
        .expect("the test's own data")
        .map(|entry| entry.expect("an entry"))
        .skip(1)
    {
        let (name, mut bytes) = (
            entry.path().expect("the test's own data").to_str().expect("the test's own data").to_owned(),
            Vec::new(),
        );
        entry.read_to_end(&mut bytes).expect("the test's own data");
        assert!(bytes == fs::read(directory.join(&name)).expect("the test's own data"), "{name}");
        names.push(name);
    }
    assert_eq!(names, files::names(directory));
}
