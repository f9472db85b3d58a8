//! Saves that accept fewer copies while a node is down.

use std::fs;

use cairn_client_protocol::api::{Code, Error, NodeState, Progress, Saved};
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_store::segment::Ack;

use crate::fake::{Fake, Script, name, saved};
use crate::{client, code, file};

/// Returns scripted replies: a refusal of the strict save, followed by `more`.
fn refused(more: Vec<Result<Progress<Saved>, Error>>) -> Vec<Result<Progress<Saved>, Error>> {
    let refusal = Err(Error::new(Code::Durability, "only 1 can take one (1 down)"));
    [refusal].into_iter().chain(more).collect()
}

const ONE_DOWN: [(&str, NodeState); 2] = [("n2", NodeState::Up), ("n3", NodeState::Down)];
const BOTH_UP: [(&str, NodeState); 2] = [("n2", NodeState::Up), ("n3", NodeState::Up)];

#[tokio::test]
async fn stream_is_saved_with_one_copy_while_a_node_is_down() {
    let weaker = Saved { ack: Ack::One, ..saved() };
    let mut ids = Vec::new();
    let options = || SaveOptions::new(name(), Source::stream(&b"state"[..]));
    let request = options().request;
    for _ in 0..2 {
        let saves = refused(vec![Ok(Progress::Done(weaker.clone()))]);
        let node = Fake::start(Script { saves, others: ONE_DOWN.into(), ..Script::default() }).await;
        let (client, options) = (client(&[&node]), SaveOptions { request, ..options() });
        // Spawn the save, as callers do, to check that its future is `Send`.
        let done =
            tokio::spawn(async move { client.save_version(SaveOptions { may_degrade: true, ..options }).await })
                .await
                .unwrap()
                .unwrap();
        assert_eq!((&done.saved, done.under_replicated), (&weaker, true));
        assert_eq!(done.down, ["n3".parse().unwrap()]);
        let asked = node.saves();
        assert!(asked.iter().all(|(_, bytes)| bytes == b"state"), "both attempts must send the same bytes");
        ids.push(asked.into_iter().map(|(id, _)| id).collect::<Vec<_>>());
        assert_eq!(node.spooled(), 0);
    }
    assert_eq!(ids[0], ids[1], "the second id is derived from the first");
    assert_eq!((ids[0][0], ids[0].len()), (request, 2));
    assert_ne!(ids[0][0], ids[0][1]);
}

#[tokio::test]
async fn durability_error_with_all_nodes_up_is_returned() {
    let node = Fake::start(Script { saves: refused(vec![]), others: BOTH_UP.into(), ..Script::default() }).await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    let fault = client(&[&node])
        .save_version(SaveOptions { may_degrade: true, ..SaveOptions::new(name(), file(&path, true)) })
        .await
        .unwrap_err();
    assert_eq!((code(&fault), node.saves().len()), (Some(Code::Durability), 1), "{fault}");
    assert!(path.exists() && node.spooled() == 0);
    // A strict save does not fall back, even while a node is down.
    let node = Fake::start(Script { saves: refused(vec![]), others: ONE_DOWN.into(), ..Script::default() }).await;
    let fault = client(&[&node]).save_version(SaveOptions::new(name(), file(&path, true))).await.unwrap_err();
    assert_eq!((code(&fault), node.saves().len()), (Some(Code::Durability), 1), "{fault}");
}

#[tokio::test]
async fn retry_finds_the_earlier_degraded_result_after_all_nodes_are_up() {
    let path = tempfile::NamedTempFile::new().unwrap();
    fs::write(&path, "state").unwrap();
    let options = || SaveOptions { repeats: true, ..SaveOptions::new(name(), file(path.path(), false)) };
    let saves = refused(vec![Ok(Progress::Done(saved()))]);
    let node = Fake::start(Script { saves, others: BOTH_UP.into(), ..Script::default() }).await;
    let done = client(&[&node]).save_version(SaveOptions { may_degrade: true, ..options() }).await.unwrap();
    assert_eq!((done.saved, done.under_replicated, done.down.len()), (saved(), true, 0));
    assert_eq!(node.saves()[1].1, b"", "the second request must only look up the earlier result");

    // Without an earlier result, the first refusal is returned.
    let saves = refused(vec![Err(Error::new(Code::Invalid, "no file"))]);
    let node = Fake::start(Script { saves, others: BOTH_UP.into(), ..Script::default() }).await;
    let fault = client(&[&node]).save_version(SaveOptions { may_degrade: true, ..options() }).await.unwrap_err();
    assert_eq!((code(&fault), node.spooled()), (Some(Code::Durability), 0), "{fault}");
}
