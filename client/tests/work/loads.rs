//! Tests of loads and the delivery of their output.

use std::fs;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error, Loaded, Outcome, Progress};
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Output;
use cairn_client_requests::fetch::Range;
use cairn_client_requests::load::LoadOptions;
use cairn_store::id::CopyId;
use cairn_store::segment::Epoch;
use uuid::Uuid;

use crate::fake::{Fake, Script, bytes, loaded, name};
use crate::{client, code};

/// Starts a node with a copy of `bytes()`. With `local`, the client recognises it as being on this machine.
async fn holder(local: bool) -> Fake {
    let node = Fake::start(Script { elsewhere: !local, copy: bytes(), ..Script::default() }).await;
    node.load_gives(vec![Ok(Progress::Running { done: 0, total: 0, steps: 0 }), Ok(Progress::Done(loaded(&node)))]);
    node
}

fn to(path: &std::path::Path) -> Option<Output> {
    Some(Output::File { path: path.into(), force: false, link: false })
}

fn files(dir: &std::path::Path) -> usize {
    fs::read_dir(dir).unwrap().count()
}

#[tokio::test]
async fn load_delivers_from_a_local_and_a_remote_node() {
    for local in [true, false] {
        let node = holder(local).await;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let options = || LoadOptions { output: to(&path), ..LoadOptions::new(name()) };
        client(&[&node]).load(options()).await.unwrap();
        assert!(fs::read(&path).unwrap() == bytes());
        assert_eq!(files(dir.path()), 1);
        assert_eq!(node.pulls() > 0, !local);

        let asked = node.loads().len();
        let fault = client(&[&node]).load(options()).await.unwrap_err();
        assert_eq!(code(&fault), Some(Code::Invalid));
        assert_eq!(node.loads().len(), asked, "an existing output must be rejected before any request");
    }
}

#[tokio::test]
async fn load_to_an_output_fails_over_to_another_node() {
    let lonely = Fake::start(Script::default()).await;
    lonely.load_gives((0..100).map(|_| Err(Error::unavailable("no leader"))).collect());
    let node = holder(false).await;
    let path = node.dir().join("state");
    let options = LoadOptions { output: to(&path), ..LoadOptions::new(name()) };
    client(&[&lonely, &node]).load(options).await.unwrap();
    assert!(fs::read(&path).unwrap() == bytes());
    // A load into the node's own storage, or with a claim, stays with the first node that replies.
    let client = Client::new(vec![lonely.endpoint(), node.endpoint()], Duration::from_millis(300));
    for claim in [false, true] {
        let output = if claim { to(&node.dir().join("claimed")) } else { None };
        let fault = client.load(LoadOptions { claim, output, ..LoadOptions::new(name()) }).await.unwrap_err();
        assert_eq!(code(&fault), Some(Code::Unavailable), "{fault}");
    }
}

#[tokio::test]
async fn range_load_delivers_only_that_range() {
    let range = Range { offset: (1 << 20) - 3, length: 10 };
    let expected = &bytes()[(1 << 20) - 3..(1 << 20) + 7];
    for local in [true, false] {
        let node = holder(local).await;
        let path = node.dir().join("part");
        let options = LoadOptions { output: to(&path), range: Some(range), ..LoadOptions::new(name()) };
        client(&[&node]).load(options).await.unwrap();
        assert_eq!(fs::read(&path).unwrap(), expected, "local: {local}");
    }
    let node = holder(true).await;
    let range = Some(Range { offset: 0, length: bytes().len() as u64 + 1 });
    let options = LoadOptions { output: to(&node.dir().join("part")), range, ..LoadOptions::new(name()) };
    assert_eq!(code(&client(&[&node]).load(options).await.unwrap_err()), Some(Code::Invalid));
}

#[tokio::test]
async fn corrupt_bytes_are_never_delivered() {
    for local in [true, false] {
        let node = holder(local).await;
        node.corrupt();
        let dir = tempfile::tempdir().unwrap();
        let options = LoadOptions { output: to(&dir.path().join("state")), ..LoadOptions::new(name()) };
        let fault = client(&[&node]).load(options).await.unwrap_err();
        assert_eq!((code(&fault), fault.exit()), (Some(Code::Corrupt), 6), "{fault}");
        assert_eq!(files(dir.path()), 0);
        let mut asked = node.loads();
        asked.dedup();
        assert_eq!(asked.len(), 4, "the load must be retried a bounded number of times, each with a new id");
    }
}

#[tokio::test]
async fn copy_that_is_deleted_before_its_delivery_is_loaded_again() {
    for local in [true, false] {
        let node = holder(local).await;
        let path = node.dir().join("segments/00/deleted.seg");
        let deleted = Loaded { copy: CopyId(Uuid::now_v7()), path, ..loaded(&node) };
        node.load_gives(vec![Ok(Progress::Done(deleted)), Ok(Progress::Done(loaded(&node)))]);
        let out = node.dir().join("state");
        let result = client(&[&node]).load(LoadOptions { output: to(&out), ..LoadOptions::new(name()) }).await;
        assert_eq!(result, Ok(loaded(&node)));
        assert!(fs::read(&out).unwrap() == bytes());
        assert_ne!(node.loads().first(), node.loads().last(), "the second load needs its own request id");
    }
}

#[tokio::test]
async fn claim_lost_during_a_retry_is_a_conflict() {
    let node = holder(true).await;
    node.corrupt();
    // By the second attempt, the name was registered again or has another owner.
    let reply = |epoch, claimed| Ok(Progress::Done(Loaded { epoch: Epoch(epoch), claimed, ..loaded(&node) }));
    node.load_gives(vec![reply(1, true), reply(2, false)]);
    let output = to(&node.dir().join("state"));
    let options = LoadOptions { output, claim: true, ..LoadOptions::new(name()) };
    let fault = client(&[&node]).load(options).await.unwrap_err();
    assert_eq!((code(&fault), fault.outcome()), (Some(Code::Conflict), Outcome::Unknown), "{fault}");
}

#[tokio::test]
async fn broken_fetch_resumes_from_the_same_block() {
    let node = holder(false).await;
    node.break_pulls(2);
    let path = node.dir().join("state");
    let options = LoadOptions { output: to(&path), ..LoadOptions::new(name()) };
    client(&[&node]).load(options).await.unwrap();
    assert!(fs::read(&path).unwrap() == bytes());
    assert_eq!(node.pulls(), 3);
}

#[tokio::test]
async fn forced_link_replaces_the_output_and_leaves_no_temporary_file() {
    let node = holder(true).await;
    let path = node.dir().join("state");
    fs::write(&path, "old").unwrap();
    for _ in 0..2 {
        let output = Some(Output::File { path: path.clone(), force: true, link: true });
        client(&[&node]).load(LoadOptions { output, ..LoadOptions::new(name()) }).await.unwrap();
        assert!(fs::read(&path).unwrap() == bytes());
    }
    let parts = fs::read_dir(node.dir())
        .unwrap()
        .filter(|e| e.as_ref().unwrap().file_name().as_encoded_bytes().starts_with(b".cairn"));
    assert_eq!(parts.count(), 0);
}

#[tokio::test]
async fn link_to_a_remote_node_is_refused_before_the_claim() {
    for (local, on) in [(true, None), (true, Some("n1")), (false, None), (false, Some("n1"))] {
        let node = holder(local).await;
        let path = node.dir().join("state");
        let output = Some(Output::File { path: path.clone(), force: false, link: true });
        let on = on.map(|on| on.parse().unwrap());
        let loaded = client(&[&node]).load(LoadOptions { claim: true, on, output, ..LoadOptions::new(name()) }).await;
        let refusal = loaded.err().map(|fault| (code(&fault), fault.outcome()));
        assert_eq!(refusal, (!local).then_some((Some(Code::Invalid), Outcome::None)));
        assert_eq!((path.exists(), node.loads().is_empty()), (local, !local));
    }
}

#[tokio::test]
async fn stale_load_removes_its_spool_file_after_delivery() {
    let node = holder(true).await;
    let inside = node.dir().join("spool/stale-1");
    fs::write(&inside, bytes()).unwrap();
    let mut stale = loaded(&node);
    (stale.stale, stale.path) = (true, inside.clone());
    node.load_gives(vec![Ok(Progress::Done(stale))]);
    client(&[&node]).load(LoadOptions { stale: true, ..LoadOptions::new(name()) }).await.unwrap();
    assert!(inside.exists(), "the file must stay until it is delivered");
    let path = node.dir().join("state");
    let options = LoadOptions { stale: true, output: to(&path), ..LoadOptions::new(name()) };
    client(&[&node]).load(options).await.unwrap();
    assert!(!inside.exists() && path.exists());
}

/// A writer that reports a full disk after the first write.
struct Full(AtomicUsize);

impl Write for Full {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.fetch_add(bytes.len(), Ordering::Relaxed) {
            0 => Ok(bytes.len()),
            _ => Err(io::ErrorKind::StorageFull.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn full_disk_error_also_reports_a_successful_claim() {
    for (local, claimed) in [(true, false), (false, true)] {
        let node = holder(local).await;
        let mut answer = loaded(&node);
        answer.claimed = claimed;
        node.load_gives(vec![Ok(Progress::Done(answer))]);
        let output = Some(Output::stream(Full(AtomicUsize::new(0))));
        let fault = client(&[&node])
            .load(LoadOptions { output, claim: claimed, ..LoadOptions::new(name()) })
            .await
            .unwrap_err();
        assert_eq!((fault.code().as_str(), fault.exit()), ("io", 1), "{fault}");
        assert_eq!(fault.outcome() == Outcome::Unknown, claimed);
        let hint = fault.hint().unwrap();
        assert!(
            hint.contains("free some disk space") && hint.contains("owns db/main now, in epoch") == claimed,
            "{hint}"
        );
    }
}
