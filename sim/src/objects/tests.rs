//! Tests of the object store's contents, their visibility, and each fault.

use std::assert_matches;

use cairn_node::env::Objects as _;
use futures::TryStreamExt as _;
use tokio::time::sleep;

use super::*;

const KEY: &str = "a/objects/b";

fn store(seed: u64) -> Store {
    let store = Store::new(seed);
    store.set_compares(true);
    store
}

/// Returns the store of the first seed that does, or does not, resume interrupted uploads.
fn that_resumes(resumes: bool) -> Store {
    let found = (0..100).map(store).find(|store| store.0.resumes == resumes);
    found.expect("half of all seeds match")
}

async fn put(objects: &MemObjects, key: &str, bytes: &[u8]) -> Result<(), ObjectError> {
    let mut upload = objects.upload(key, bytes.len() as u64).await?;
    loop {
        let (from, size) = (usize::try_from(upload.offset()).unwrap(), bytes.len());
        if from == size {
            return upload.finish().await;
        }
        upload.part(Bytes::copy_from_slice(&bytes[from..size.min(from + upload.part_bytes())])).await?;
    }
}

async fn listed(objects: &MemObjects, folder: &str) -> Vec<Listed> {
    let mut all: Vec<Listed> = objects.list(folder).try_collect().await.unwrap();
    all.sort_by(|a, b| a.key.cmp(&b.key));
    all
}

#[tokio::test(start_paused = true)]
async fn uploaded_object_is_complete_and_visible_to_all_nodes() {
    let store = store(1);
    let (one, other) = (store.open("n1"), store.open("n2"));
    let bytes = SplitMix::new(1).bytes(2_500_000);
    put(&one, KEY, &bytes).await.unwrap();
    assert_eq!(other.size(KEY).await, Ok(bytes.len() as u64));
    assert_eq!(other.read(KEY, 10..2_000_000).await.unwrap(), bytes[10..2_000_000]);
    assert!(
        matches!(other.read(KEY, 10..2_500_001).await, Err(ObjectError::Failed(_))),
        "the range exceeds the object"
    );
    assert_eq!(other.create(KEY, Bytes::new()).await, Ok(false));
    assert_eq!(other.size("a/objects/c").await, Err(ObjectError::Missing));
    put(&one, "a/objects/empty", b"").await.unwrap();
    assert_eq!(one.size("a/objects/empty").await, Ok(0));
    one.delete(KEY).await.unwrap();
    one.delete(KEY).await.unwrap();
    assert_eq!(other.size(KEY).await, Err(ObjectError::Missing));
    assert_eq!(store.take_removed(), [KEY]);
}

#[tokio::test(start_paused = true)]
async fn list_returns_exactly_the_objects_of_one_directory() {
    let objects = store(2).open("n1");
    for number in 0..PAGE * 2 {
        assert_eq!(objects.create(&format!("a/objects/{number:02}"), Bytes::from_static(b"x")).await, Ok(true));
    }
    for key in ["a/objectsx", "a/tables/1", "b/objects/1", "top"] {
        assert_eq!(objects.create(key, Bytes::new()).await, Ok(true));
    }
    let keys: Vec<String> = listed(&objects, "a/objects").await.into_iter().map(|one| one.key).collect();
    assert_eq!(keys, (0..PAGE * 2).map(|number| format!("a/objects/{number:02}")).collect::<Vec<_>>());
    assert_eq!(listed(&objects, "c").await, []);
    assert_eq!(objects.folders().await.unwrap(), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn interrupted_upload_is_invisible_and_may_be_resumed() {
    for resumes in [true, false] {
        let objects = that_resumes(resumes).open("n1");
        let bytes = SplitMix::new(3).bytes(2_500_000);
        let mut upload = objects.upload(KEY, bytes.len() as u64).await.unwrap();
        let part = upload.part_bytes();
        upload.part(Bytes::copy_from_slice(&bytes[..part])).await.unwrap();
        assert!(upload.part(Bytes::copy_from_slice(&bytes[..part - 1])).await.is_err(), "the part is too short");
        drop(upload);
        assert_eq!(objects.size(KEY).await, Err(ObjectError::Missing));
        let other = objects.upload(KEY, 7).await.unwrap().offset();
        let again = objects.upload(KEY, bytes.len() as u64).await.unwrap().offset();
        assert_eq!((other, again), (0, if resumes { part as u64 } else { 0 }));
        put(&objects, KEY, &bytes).await.unwrap();
        assert_eq!(objects.read(KEY, 0..bytes.len() as u64).await.unwrap(), bytes);
        let unfinished = objects.upload(KEY, 5).await.unwrap();
        assert!(unfinished.finish().await.is_err(), "the upload is incomplete");
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_needs_the_current_tag() {
    let objects = store(4).open("n1");
    let first = objects.replace(KEY, None, "one".into()).await.unwrap();
    let second = objects.replace(KEY, first.as_ref(), "two".into()).await.unwrap();
    assert_eq!(objects.replace(KEY, first.as_ref(), "late".into()).await, Ok(None));
    assert_eq!(objects.read_tagged(KEY, 3).await, Ok(("two".into(), second.unwrap())));
}

#[tokio::test(start_paused = true)]
async fn fault_affects_its_machines_until_it_is_cleared() {
    let store = store(4);
    let (one, other) = (store.open("n1"), store.open("n2"));
    put(&one, KEY, b"bytes").await.unwrap();
    store.fail(Some("n1"), Fault::Down);
    assert_matches!(one.size(KEY).await, Err(ObjectError::Failed(_)));
    assert_eq!(other.size(KEY).await, Ok(5));
    store.fail(None, Fault::Denied);
    assert_matches!(other.delete(KEY).await, Err(ObjectError::Denied(_)));
    assert!(matches!(one.size(KEY).await, Err(ObjectError::Failed(_))), "a machine's own fault takes precedence");
    store.clear_faults();
    store.fail(None, Fault::Gone);
    assert_eq!(one.size(KEY).await, Err(ObjectError::Missing));
    assert_eq!(listed(&one, "a/objects").await, []);
    assert_matches!(one.create("a/b", Bytes::new()).await, Err(ObjectError::Failed(_)));
    assert!(put(&one, KEY, b"other").await.is_err());
    store.clear_faults();
    assert_eq!(one.read(KEY, 0..5).await.unwrap(), b"bytes"[..]);
    store.fail(None, Fault::Flaky(3));
    let mut failures = 0;
    for _ in 0..30 {
        failures += usize::from(one.size(KEY).await.is_err());
    }
    assert_eq!(failures, 10);
}

#[tokio::test(start_paused = true)]
async fn silent_store_may_apply_writes_without_replying() {
    let store = store(5);
    let objects = store.open("n1");
    store.fail(None, Fault::Silent);
    let mut done = 0;
    for number in 0..40 {
        let key = format!("a/{number}");
        let asked = objects.create(&key, Bytes::new());
        assert!(tokio::time::timeout(Duration::from_secs(60), asked).await.is_err(), "the store replied");
        done += usize::from(store.bytes(&key).is_some());
    }
    assert!(done > 5 && done < 35, "{done} of 40 were done");
    let recovers = async {
        sleep(Duration::from_secs(5)).await;
        store.clear_faults();
    };
    let (answered, ()) = tokio::join!(objects.create("a/last", Bytes::new()), recovers);
    assert_eq!(answered, Ok(true), "the store eventually replies with the result");
}

#[tokio::test(start_paused = true)]
async fn write_with_a_lost_reply_may_have_been_applied() {
    let store = store(6);
    let objects = store.open("n1");
    store.fail(None, Fault::Lost);
    let mut failures = 0;
    let mut done = 0;
    for number in 0..60 {
        let key = format!("a/{number}");
        let failed = put(&objects, &key, b"x").await.is_err();
        failures += usize::from(failed);
        done += usize::from(failed && store.bytes(&key).is_some());
    }
    assert!(failures > 10 && done > 5, "{failures} writes failed, and {done} of them were applied");
}

#[tokio::test(start_paused = true)]
async fn corrupted_upload_is_refused_only_if_the_store_verifies_checksums() {
    for compares in [true, false] {
        let store = store(7);
        store.set_compares(compares);
        let objects = store.open("n1");
        store.fail(None, Fault::Garbled);
        let (mut refused, mut wrong) = (0, 0);
        for number in 0..40 {
            let key = format!("a/{number}");
            match objects.create(&key, Bytes::from_static(b"bytes")).await {
                Ok(_) => wrong += usize::from(store.bytes(&key).is_none_or(|bytes| bytes != b"bytes"[..])),
                Err(_) => refused += 1,
            }
        }
        assert_eq!((refused > 5, wrong > 5), (compares, !compares), "{refused} refused, {wrong} wrong");
    }
}

#[test]
fn delayed_writes_are_applied_in_order_of_arrival() {
    let mut shelf = Shelf::default();
    let put = |text: &'static [u8]| Write::Put(KEY.to_owned(), Bytes::from_static(text));
    let seconds = Duration::from_secs;
    shelf.apply_at(seconds(3), put(b"third"));
    shelf.apply_at(seconds(1), put(b"first"));
    shelf.apply_at(seconds(2), Write::Delete(KEY.to_owned()));
    let mut seen = Vec::new();
    for at in 0..=3 {
        shelf.catch_up(seconds(at));
        seen.push(shelf.get(KEY).cloned());
    }
    assert_eq!(seen, [None, Some(Bytes::from_static(b"first")), None, Some(Bytes::from_static(b"third"))]);
}

#[test]
fn damaged_object_is_flagged_until_it_is_rewritten() {
    let store = store(8);
    store.apply(Write::Put(KEY.to_owned(), Bytes::from_static(b"bytes")));
    store.flip(KEY, 1).unwrap();
    assert!(store.is_damaged(KEY) && store.bytes(KEY).unwrap() != b"bytes"[..]);
    store.cut(KEY, 2).unwrap();
    assert_eq!(store.bytes(KEY).unwrap().len(), 2);
    assert!(store.cut(KEY, 2).is_err() && store.flip(KEY, 2).is_err(), "the object is too short");
    store.remove(KEY).unwrap();
    assert!(store.remove(KEY).is_err() && store.is_damaged(KEY) && store.take_removed().is_empty());
    store.apply(Write::Put(KEY.to_owned(), Bytes::from_static(b"bytes")));
    assert!(!store.is_damaged(KEY));
}
