//! Tests of the interface at the crate's root. `tests/tests/manual/examples.rs` runs it against a real cluster.

use cairn_client::{Ack, Client, Epoch, ErrorKind, LoadOptions, SaveOptions, Source};
use cairn_client_protocol::api::{self, Code, NodeState, Progress};

use crate::fake::{Fake, Script, bytes, loaded, saved};

#[tokio::test]
async fn only_a_save_with_default_durability_accepts_fewer_copies() {
    let cases = [
        (SaveOptions::new(), Ok(true)),
        (SaveOptions::new().keep(5).epoch(Epoch::new(1)), Ok(true)),
        (SaveOptions::new().replicas(2), Err(ErrorKind::Durability)),
        (SaveOptions::new().ack(Ack::All), Err(ErrorKind::Durability)),
    ];
    for (options, expected) in cases {
        let saves = vec![Err(api::Error::new(Code::Durability, "n3 is down")), Ok(Progress::Done(saved()))];
        let others = vec![("n2", NodeState::Up), ("n3", NodeState::Down)];
        let node = Fake::start(Script { saves, others, ..Script::default() }).await;
        let client = Client::new([node.endpoint()]);
        // Spawn the save, as callers do, to check that its future is `Send`.
        let save = tokio::spawn(async move { client.save_with("db/main", Source::bytes("state"), options).await });
        assert_eq!(save.await.unwrap().map(|saved| saved.is_degraded()).map_err(|error| error.kind()), expected);
    }
}

#[tokio::test]
async fn bytes_are_loaded_from_a_local_and_a_remote_node() {
    for elsewhere in [false, true] {
        let node = Fake::start(Script { elsewhere, copy: bytes(), ..Script::default() }).await;
        node.load_gives(vec![Ok(Progress::Done(loaded(&node)))]);
        let client = Client::new([node.endpoint()]);
        let load = tokio::spawn(async move { client.load_bytes("db/main", LoadOptions::new()).await });
        let (loaded, content) = load.await.unwrap().unwrap();
        assert!(content == bytes());
        assert_eq!(loaded.digest().as_bytes(), blake3::hash(&content).as_bytes());
    }
}

#[tokio::test]
async fn bad_arguments_fail_before_any_request() {
    let node = Fake::start(Script::default()).await;
    let client = Client::new([node.endpoint()]);
    let missing = node.dir().join("missing");
    let errors = [
        (client.show("../etc").await.unwrap_err(), ErrorKind::Invalid),
        (client.list("/db").await.unwrap_err(), ErrorKind::Invalid),
        (client.watch("a b").await.unwrap_err(), ErrorKind::Invalid),
        (client.save_with("db", &missing, SaveOptions::new().request_id("")).await.unwrap_err(), ErrorKind::Invalid),
        (client.save("db", &missing).await.unwrap_err(), ErrorKind::Io),
        (client.load("db", node.dir()).await.unwrap_err(), ErrorKind::Invalid),
    ];
    for (error, kind) in errors {
        assert_eq!((error.kind(), error.is_retryable(), error.may_have_taken_effect()), (kind, false, false));
        assert!(error.hint().is_some(), "{error:?}");
    }
    assert!(node.saves().is_empty() && node.loads().is_empty() && node.watches().is_empty());
}
