//! Saves, restores and checks without a cluster, and their refusals.

use cairn_client_protocol::key::GLOBAL_KEY_VARIABLE;
use cairn_tests::bucket::Bucket;
use cairn_tests::store::below;
use cairn_tests::{Run, files, walk};

use super::{load, save, start};

#[test]
fn example_of_the_manual_runs_as_written() {
    let script = walk::blocks(include_str!("../../../../docs/bucket.md"), 3);
    let output = walk::run_installed(&format!("cd \"$TMPDIR\"\n{script}"), &[]).expect(0).text();
    for expected in ["2 data/runs", "1 earlier/runs", "intact"] {
        assert!(output.contains(expected), "{expected:?} is missing: {output}");
    }
}

#[test]
fn second_save_uploads_a_patch_and_its_damage_never_starts_the_program() {
    let bucket = Bucket::in_directory();
    let file = files::random(bucket.dir(), "state", 3 << 20, 1);
    let first = files::digest(&file);
    bucket.cairn("save app state --to URL").expect(0);
    files::flip(&file, 2 << 20);
    bucket.cairn("save app state --to URL").expect(0);
    let objects = bucket.folder("store/names/app");
    let patch = objects.join(&files::names(&objects)[1]);
    assert!(patch.metadata().unwrap().len() < 2000, "{patch:?}");

    let before = below(&bucket.folder("store"));
    let at = bucket.versions("app")[0]["created"].take();
    bucket.cairn(&format!("load app --from URL --at {} --out earlier", at.as_str().unwrap())).expect(0);
    assert_eq!(files::digest(&bucket.dir().join("earlier")), first);
    assert_eq!(below(&bucket.folder("store")), before);

    files::flip(&patch, 100);
    assert_eq!(bucket.cairn("global verify URL").expect(6).json()["histories"][0]["lost"][0], 2);
    let refused = start(&bucket, "a", "").end().expect(6);
    assert!(refused.stdout.is_empty() && refused.stderr.contains("--version 1"), "{refused:?}");
    bucket.cairn("rollback app --to URL --version 1").expect(0);
    bucket.cairn("run app --state again --to URL -- true").expect(0);
    assert_eq!(files::digest(&bucket.dir().join("again")), first);
}

#[test]
fn rotated_key_writes_a_new_base_and_retention_frees_the_old_key() {
    let bucket = Bucket::in_directory();
    let keys =
        || bucket.cairn("global verify URL").expect(0).json()["histories"][0]["keys"].as_array().unwrap().len();
    save(&bucket, "one", "");
    save(&bucket, "two", "");
    bucket.cairn("global key --rotate key").expect(0);
    save(&bucket, "three", "");
    assert_eq!(keys(), 2);
    assert_eq!(load(&bucket, "--version 1"), "one");
    save(&bucket, "four", "--retain-within 0s --retain-daily 0");
    assert_eq!((keys(), bucket.versions("app").len()), (1, 1));
}

#[test]
fn wrong_key_or_place_never_starts_the_program() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    bucket.folder("store/typo");
    let other_key = bucket.cairn("global key").text();
    let cases = [
        ("", "a --to URL", 2, "no encryption key"),
        (other_key.as_str(), "a --to URL", 8, "needs the encryption key"),
        (&other_key[1..], "a --to URL", 2, "not a complete key"),
        ("", "a --to URL --unencrypted", 8, "needs the encryption key"),
        ("key", "b --to URL/typo --must-exist", 3, "has no version of app"),
        ("key", "c --to URL/missing", 2, "there is no directory"),
        ("key", "d/ --to URL --sync", 2, "needs a cluster"),
        ("key", "d/ --to URL --node-dir d/node", 2, "is inside the state"),
    ];
    for (key, flags, code, words) in cases {
        let mut run = bucket.command(&format!("run app --state {flags} -- echo started"));
        let refused = Run::of(run.env(GLOBAL_KEY_VARIABLE, key)).expect(code);
        assert!(refused.stdout.is_empty() && refused.stderr.contains(words), "{flags}: {refused:?}");
        assert!(!refused.stderr.contains(&other_key[40..60]), "the error shows the secret");
    }
}

#[test]
fn start_that_must_exist_refuses_records_nothing() {
    let bucket = Bucket::in_directory();
    save(&bucket, "one", "");
    bucket.folder("store/typo");
    bucket.folder("store/other");
    bucket.cairn("save other laptop/state --to URL/other").expect(0);
    let before = below(&bucket.folder("store"));
    for url in ["URL/typo", "URL/other"] {
        bucket.cairn(&format!("run app --state state --to {url} --must-exist -- true")).expect(3);
        bucket.cairn(&format!("rollback app --to {url} --version 1")).expect(3);
    }
    assert_eq!(below(&bucket.folder("store")), before);
    assert!(!bucket.dir().join(".state.cairn-node").exists());

    // This refusal comes from the node, which has then recorded the URL.
    bucket.cairn("save app laptop/state --to URL/other --unencrypted").expect(0);
    bucket.cairn("run app --state state --to URL/other --must-exist -- true").expect(8);
    assert_eq!(bucket.cairn("run app --state state --to URL --must-exist -- cat state").expect(0).text(), "one");
    bucket.cairn("run app --state state --to URL/other --must-exist -- true").expect(2);
}

#[test]
fn closed_file_that_grows_does_not_upload_the_files_after_it() {
    let bucket = Bucket::in_directory();
    files::random(&bucket.folder("state"), "z", 2 << 20, 1);
    for size in [1000, 9000] {
        bucket
            .cairn(&format!("run app --state state/ --to URL -- dd if=state/z of=state/a bs={size} count=1"))
            .expect(0);
    }
    let objects = bucket.folder("store/names/app");
    let stored: u64 = files::names(&objects).iter().map(|name| objects.join(name).metadata().unwrap().len()).sum();
    assert!((2 << 20..3 << 20).contains(&stored), "{stored}");
}

#[test]
fn deleted_or_stale_head_starts_no_program_until_it_is_rebuilt() {
    let bucket = Bucket::in_directory();
    let head = bucket.dir().join("store/names/app/head");
    save(&bucket, "one", "");
    let earlier = std::fs::read(&head).unwrap();
    save(&bucket, "two", "");
    for content in [Some(earlier), None] {
        content.map_or_else(|| std::fs::remove_file(&head), |content| std::fs::write(&head, content)).unwrap();
        let refused = start(&bucket, "a", "").end().expect(6);
        assert!(refused.stdout.is_empty() && refused.stderr.contains("--repair"), "{refused:?}");
        bucket.cairn("global verify URL").expect(6);
        bucket.cairn("global verify URL app --repair").expect(0);
        super::stop(super::resume(&bucket, "a", "", "two")).expect(0);
    }
}
