//! A load that does not take images gets the image of a directory as a tar stream.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_client_files::tree::image;
use cairn_tests::files::{self, BLOCK};
use cairn_tests::images::{assert_tar_of, directory, save_image};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, store};
use serde_json::Value;

use crate::data::holes::{remotely, save};

fn tar_files(cluster: &Cluster, node: &str) -> usize {
    files::names(&cluster.node(node).dir.join("segments")).iter().filter(|name| name.ends_with(".tar")).count()
}

fn path_of(loaded: &Value) -> PathBuf {
    loaded["path"].as_str().unwrap().into()
}

#[test]
fn every_load_of_an_image_gets_the_same_tar_stream() {
    let cluster = store::with_folder(3, 0, &[], &[]);
    let directory = directory(&cluster);
    save(&cluster, "n1", "state", &directory, &[]);
    save_image(&cluster, &directory, |_| {});
    files::flip(&directory.join("large"), 2 * BLOCK);
    save_image(&cluster, &directory, |_| {});
    let load = |more: &[&str]| cluster.cairn("n2", [&["load", "state"], more].concat()).expect(0);
    let piped = |more: &[&str]| load(&[&["--out", "-"], more].concat()).stdout;

    let loaded = load(&[]).json();
    let (path, tar) = (path_of(&loaded), fs::read(path_of(&loaded)).unwrap());
    assert_tar_of(&directory, &tar);
    assert_eq!((&loaded["size"], &loaded["digest"]), (&tar.len().into(), &files::digest(&path).into()));
    let shown = cluster.show("n2", "state")["versions"][2].take();
    let out = cluster.scratch().join("unpacked");
    for more in [&[][..], &["--on", "n3"], &["--stale", "--out", "/dev/null"], &["--out", out.to_str().unwrap()]] {
        let loaded = load(more).json();
        assert_eq!(
            (&loaded["version_size"], &loaded["version_digest"]),
            (&shown["size"], &shown["digest"]),
            "{more:?}"
        );
    }
    store::until_archived(&cluster, "n1", "state", 3);
    for more in [&[][..], &["--on", "n3"], &["--stale"], &["--from", "global"], &["--claim"]] {
        assert!(piped(more) == tar, "{more:?}");
    }
    let range = format!("{}:9", 2 * BLOCK + 3);
    assert_eq!(piped(&["--range", &range]), tar[2 * BLOCK as usize + 3..][..9]);
    assert_eq!(piped(&["--claim", "--range", &format!("{}:1", tar.len() - 1)]), [0]);
    remotely(&cluster, "n2", || {
        assert!(piped(&[]) == tar);
        assert_eq!(piped(&["--range", &range]), tar[2 * BLOCK as usize + 3..][..9]);
    });
    files::same(&path, &path_of(&load(&["--stale"]).json()));
    assert_eq!((path_of(&load(&[]).json()), tar_files(&cluster, "n2")), (path.clone(), 1));

    files::flip(&path, BLOCK);
    assert!(piped(&[]) == tar, "a damaged file is written again");
    assert_eq!(tar_files(&cluster, "n2"), 1);
    let first = load(&["--version", "1"]).json();
    assert_eq!(first["digest"], cluster.show("n2", "state")["versions"][0]["digest"], "a tar stream stays as it is");
}

#[test]
fn stopped_node_exports_an_image_as_a_tar_stream_and_keeps_none() {
    let mut cluster = store::with_folder(3, 0, &[], &[]);
    let directory = directory(&cluster);
    save_image(&cluster, &directory, |_| {});
    let loaded = cluster.cairn("n2", ["load", "state"]).expect(0).json();
    let object = store::folder(&cluster).join(store::until_archived(&cluster, "n1", "state", 1));
    // The length of the index follows the first bytes.
    save_image(&cluster, &directory, |file| file.file().write_all_at(&[0xff; 8], image::MAGIC_BYTES as u64).unwrap());
    assert_eq!(cluster.cairn("n2", ["load", "state"]).expect(6).error()["code"], "corrupt");
    assert_eq!(tar_files(&cluster, "n2"), 1);

    cluster.kill("n2");
    let (scratch, dir) = (cluster.scratch(), cluster.node("n2").dir);
    let cairnd = |line: &str, path: &Path| {
        Run::of(
            Command::new(bins::cairnd()).args(["-o", "json"]).args(line.split(' ')).arg(path).current_dir(&scratch),
        )
    };
    let checked = cairnd("fsck --dir", &dir).expect(0).json();
    assert!(checked["copies"] == 2 && !checked.to_string().contains(".tar"), "{checked}");
    assert_eq!(
        cairnd("export state --version 1 --out copy --dir", &dir).expect(0).json()["digest"],
        loaded["digest"]
    );
    assert_tar_of(&directory, &fs::read(scratch.join("copy")).unwrap());
    cairnd("export --out object --object", &object).expect(0);
    files::same(&scratch.join("copy"), &scratch.join("object"));
    cairnd("export state --version 1 --as-stored --out image --dir", &dir).expect(0);
    files::same(&object, &scratch.join("image"));
    cairnd("export state --out invalid --dir", &dir).expect(6);
    files::flip(&object, BLOCK);
    cairnd("export --out damaged --object", &object).expect(6);

    cluster.revive("n2");
    until("the start has removed the tar stream", || (tar_files(&cluster, "n2") == 0).then_some(()));
}
