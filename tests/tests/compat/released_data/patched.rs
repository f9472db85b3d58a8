//! The data of a release that has patches.
//!
//! `old/image` is a directory that the release's agent has saved as an image, also in global storage. `old/stack` has a
//! whole version and two patched ones. In the data of 0.3.0, the last one has only a note instead of a `.toc`.

use std::fs;
use std::io::Cursor;
use std::path::Path;
use std::time::Duration;

use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_store::archive::Policy;
use cairn_store::digest::Digest;
use cairn_store::disk::patch_file_header;
use cairn_store::patch::{Edit, Patch};
use cairn_tests::agent::words;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, run};

/// Size of each version of `old/stack`, in bytes.
const SIZE: u64 = 30_000;
/// Size of the range that each version changes, in bytes.
const STEP: usize = 5000;

/// Lets the agent of the program `cairn` save `old/image`.
pub(super) fn save_image(cluster: &Cluster, cairn: &Path) {
    let state = cluster.scratch().join("image");
    fs::create_dir_all(state.join("inner")).unwrap();
    files::random(&state, "inner/table", 9000, 5);
    let options = ["--capture", "mount", "--replicas", "0", "--archive", "always"];
    let words = words("old/image", &state, &options, r#"echo written > "$CAIRN_STATE/log""#);
    Run::of(&mut run::cairn_by(cairn, &cluster.node("n1").endpoint, words)).expect(0);
    until("the image is in global storage", || {
        let shown = cluster.show("n1", "old/image");
        (shown["versions"].as_array()?.last()?["global"]["published"] == true).then_some(())
    });
}

/// Loads `old/image`. `from` holds the flags that select the source.
pub(super) fn assert_image(cluster: &Cluster, from: &[&str]) {
    let out = cluster.scratch().join("image");
    Run::of(cluster.command("n1", ["load", "old/image"]).args(from).arg("--out").arg(&out)).expect(0);
    files::same(&out.join("inner/table"), &files::random(&cluster.scratch(), "wanted", 9000, 5));
    assert_eq!(fs::read_to_string(out.join("log")).unwrap(), "written\n");
    fs::remove_dir_all(out).unwrap();
    let stream = cluster.cairn("n1", ["load", "old/image"]).expect(0).json();
    assert!(stream["path"].as_str().unwrap().ends_with(".tar"), "only an image needs a derived stream: {stream}");
}

/// Returns the bytes of a version of `old/stack`.
fn content(version: u8) -> Vec<u8> {
    (1..=6).flat_map(|step| [if step <= version { step } else { u8::MAX }; STEP]).collect()
}

/// Saves a version of `old/stack`: the first one whole, and later ones as the patches of fsyncs.
fn save(cluster: &Cluster, version: u8) {
    let parent = (version > 1).then(|| Digest::of(&content(version - 1)));
    let end = u64::from(version) * STEP as u64;
    let patch = Patch::checked(SIZE, vec![Edit::data(end - STEP as u64..end)]).unwrap();
    let bytes = match parent {
        Some(_) => [patch_file_header(&patch).unwrap(), vec![version; STEP]].concat(),
        None => content(version),
    };
    let options = SaveOptions::new("old/stack".parse().unwrap(), Source::Stream(Box::new(Cursor::new(bytes))));
    let archive = Some(Policy::Never);
    let options = SaveOptions { parent, needs_replica: true, replicas: 0, keep: 9, archive, ..options };
    let client = Client::new(vec![cluster.node("n1").endpoint], Duration::from_secs(30));
    tokio::runtime::Runtime::new().unwrap().block_on(client.save_version(options)).unwrap();
}

/// Counts the node's `.toc` files.
fn tocs(cluster: &Cluster) -> usize {
    let folders = fs::read_dir(cluster.node("n1").dir.join("segments")).unwrap().map(|entry| entry.unwrap().path());
    let names = folders.filter(|path| path.is_dir()).flat_map(|folder| files::names(&folder));
    names.filter(|name| name.ends_with(".toc")).count()
}

/// Saves the first two versions of `old/stack`.
pub(super) fn begin_stack(cluster: &Cluster) {
    save(cluster, 1);
    cluster.until_journals_are_empty();
    let before = tocs(cluster);
    save(cluster, 2);
    until("the patched copy has a .toc", || (tocs(cluster) > before).then_some(()));
}

/// Saves the third version, and kills the node at once.
pub(super) fn add_patch_and_kill(cluster: &Cluster) {
    save(cluster, 3);
    cluster.kill("n1");
}

/// Patches `old/stack` once more, and loads each of its versions.
pub(super) fn assert_stack(cluster: &Cluster) {
    save(cluster, 4);
    let has_tail =
        || files::names(&cluster.node("n1").dir.join("segments")).iter().any(|name| name.ends_with(".tail"));
    until("the notes are converted", || (!has_tail()).then_some(()));
    for version in 1..=4 {
        let load = ["load", "old/stack", "--version", &version.to_string(), "--out", "-"];
        assert!(cluster.cairn("n1", load).expect(0).stdout == content(version), "version {version}");
    }
}
