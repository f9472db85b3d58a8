//! Tests of `cairn follow` with a node that replies but has no quorum.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::fake::{Fake, Script, name};

/// Longest wait for the follower to move, which normally takes 12 s.
const MOVE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between checks during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::test]
async fn follower_leaves_a_node_without_a_quorum() {
    let cut_off = Fake::start(Script { no_quorum: true, ..Script::default() }).await;
    let healthy = Fake::start(Script { lists: Some(Ok(Vec::new())), ..Script::default() }).await;
    let endpoints = [cut_off.endpoint(), healthy.endpoint()].join(",");
    let mut command = Command::new(env!("CARGO_BIN_EXE_cairn"));
    command.args(["--endpoint", &endpoints, "follow", name().as_str()]);
    let mut follower = command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let moved = async {
        while healthy.watches().is_empty() {
            assert_eq!(follower.try_wait().unwrap(), None, "the follower must keep running");
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(MOVE_TIMEOUT, moved).await.unwrap();
    assert_eq!(healthy.watches()[0].prefix, name().as_str());
}
