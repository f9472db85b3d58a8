//! Tests of saves, loads and retries against a scripted fake node.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic fails the test")]

mod degraded;
mod endpoints;
mod facade;
mod fake;
mod follow;
mod loads;

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error, Event, ListRequest, Outcome, Progress, Saved, Watched};
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::request_id;
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_client_requests::spool::Spool;
use cairn_client_requests::watch::News;
use cairn_store::disk::SPOOL_MARK;
use cairn_store::id::ClusterId;
use cairn_store::meta::Change;
use cairn_store::segment::Epoch;
use cairn_store::time::WallTime;
use uuid::Uuid;

use crate::fake::{Fake, Script, name, saved};

const TIMEOUT: Duration = Duration::from_secs(5);

fn client(nodes: &[&Fake]) -> Client {
    Client::new(nodes.iter().map(|n| n.endpoint()).collect(), TIMEOUT)
}

fn file(path: &std::path::Path, take: bool) -> Source {
    Source::File { path: path.into(), take }
}

fn code(fault: &Fault) -> Option<Code> {
    if let Fault::Request(error) = fault { Some(error.code) } else { None }
}

#[tokio::test]
async fn save_is_polled_with_one_request_id_and_leaves_the_spool_empty() {
    let running = |done| Ok(Progress::Running { done, total: 10, steps: done });
    let node =
        Fake::start(Script { saves: vec![running(0), running(5), Ok(Progress::Done(saved()))], ..Script::default() })
            .await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    let answer = client(&[&node]).save_version(SaveOptions::new(name(), file(&path, false))).await.unwrap().saved;
    assert_eq!(answer, saved());
    let asked = node.saves();
    assert_eq!(asked.len(), 3);
    assert!(asked.iter().all(|(request, bytes)| request == &asked[0].0 && bytes == b"state"));
    assert_eq!(node.spooled(), 0);
    assert!(path.exists());
}

#[tokio::test]
async fn transient_errors_are_retried_and_permanent_ones_returned() {
    let passing = Err(Error::unavailable("no leader"));
    let node = Fake::start(Script {
        saves: vec![passing.clone(), passing, Ok(Progress::Done(saved()))],
        ..Script::default()
    })
    .await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    client(&[&node]).save_version(SaveOptions::new(name(), file(&path, false))).await.unwrap();

    let conflict = Error::new(Code::Conflict, "n9 owns it");
    let node = Fake::start(Script { saves: vec![Err(conflict.clone())], ..Script::default() }).await;
    let fault = client(&[&node]).save_version(SaveOptions::new(name(), file(&path, true))).await.unwrap_err();
    assert_eq!(fault, Fault::Request(conflict));
    assert_eq!(fs::read(&path).unwrap(), b"state", "a moved file must be put back");
    assert_eq!(node.spooled(), 0);
}

#[tokio::test]
async fn request_rejected_by_a_busy_node_has_no_effect() {
    let node = Fake::start(Script { busy: true, ..Script::default() }).await;
    // Allow enough time for the last attempt to get its reply.
    let client = Client::new(vec![node.endpoint()], Duration::from_millis(2500));
    let error = client.claim(ClaimOptions::new(name())).await.unwrap_err();
    assert_eq!((error.code, error.outcome), (Code::Unavailable, Outcome::None), "{error}");
    assert!(error.message.contains("is busy"), "{error}");
}

#[tokio::test]
async fn moved_file_is_removed_once_it_is_saved() {
    let node = Fake::start(Script { saves: vec![Ok(Progress::Done(saved()))], ..Script::default() }).await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    client(&[&node]).save_version(SaveOptions::new(name(), file(&path, true))).await.unwrap();
    assert!(!path.exists());
    assert_eq!(node.spooled(), 0);
}

#[tokio::test]
async fn save_fails_over_to_the_next_node_with_the_same_request_id() {
    let running = Ok(Progress::Running { done: 1, total: 2, steps: 1 });
    let first = Fake::start(Script { saves: vec![running], break_after: Some(3), ..Script::default() }).await;
    let second = Fake::start(Script { saves: vec![Ok(Progress::Done(saved()))], ..Script::default() }).await;
    let path = first.dir().join("state");
    fs::write(&path, "state").unwrap();
    client(&[&first, &second]).save_version(SaveOptions::new(name(), file(&path, true))).await.unwrap();
    assert_eq!(first.saves()[0].0, second.saves()[0].0);
    assert_eq!(second.saves()[0].1, b"state");
    assert_eq!((first.spooled(), second.spooled()), (0, 0));
    assert!(!path.exists());
}

#[tokio::test]
async fn file_is_spooled_again_after_the_node_restarts() {
    let answers = vec![Err(Error::unavailable("it ends")), Ok(Progress::Done(saved()))];
    let node = Fake::start(Script { saves: answers, forgets: true, ..Script::default() }).await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    client(&[&node]).save_version(SaveOptions::new(name(), file(&path, false))).await.unwrap();
    let bytes: Vec<_> = node.saves().into_iter().map(|(_, bytes)| bytes).collect();
    assert_eq!(bytes, [b"state", b"state"]);
    assert_eq!(node.spooled(), 0);
}

/// Returns options for a save with a user-supplied request id.
fn repeated(path: &std::path::Path, take: bool) -> SaveOptions {
    SaveOptions { repeats: true, ..SaveOptions::new(name(), file(path, take)) }
}

#[tokio::test]
async fn retry_of_a_moved_save_returns_the_same_result() {
    let done = || Ok(Progress::Done(saved()));
    let node = Fake::start(Script { saves: vec![done(), done()], ..Script::default() }).await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    for _ in 0..2 {
        assert_eq!(client(&[&node]).save_version(repeated(&path, true)).await.unwrap().saved, saved());
        assert!(!path.exists());
    }
    // A node that does not know the request id can only report the missing file.
    let nothing = || Err(Error::new(Code::Invalid, "the file \"\" of the spool cannot be used"));
    let node = Fake::start(Script { saves: vec![nothing()], ..Script::default() }).await;
    let fault = client(&[&node]).save_version(repeated(&path, true)).await.unwrap_err();
    assert_eq!((fault.code().as_str(), fault.exit(), fault.outcome()), ("io", 1, Outcome::None), "{fault}");
    assert!(fault.to_string().contains(path.to_str().unwrap()), "{fault}");
    // Other errors are returned unchanged. Without a user-supplied id, no request is sent.
    let node = Fake::start(Script { saves: vec![Err(Error::new(Code::Conflict, "n9"))], ..Script::default() }).await;
    assert_eq!(code(&client(&[&node]).save_version(repeated(&path, true)).await.unwrap_err()), Some(Code::Conflict));
    let fault = client(&[&node]).save_version(SaveOptions::new(name(), file(&path, true))).await.unwrap_err();
    assert_eq!((fault.code().as_str(), node.saves().len()), ("io", 1));
}

#[tokio::test]
async fn request_id_reused_for_different_bytes_is_a_conflict() {
    for (bytes, take) in [("other", true), ("other", false), ("longer than it", true), ("", false)] {
        let node = Fake::start(Script { saves: vec![Ok(Progress::Done(saved()))], ..Script::default() }).await;
        let path = node.dir().join("state");
        fs::write(&path, bytes).unwrap();
        let fault = client(&[&node]).save_version(repeated(&path, take)).await.unwrap_err();
        assert_eq!((code(&fault), fault.outcome()), (Some(Code::Conflict), Outcome::None), "{fault}");
        assert!(fault.hint().unwrap().contains("--request-id"));
        assert_eq!(fs::read(&path).unwrap(), bytes.as_bytes(), "the file must stay in place");
        assert_eq!(node.spooled(), 0);
    }
}

#[tokio::test]
async fn save_on_a_broken_connection_has_an_unknown_outcome() {
    let node = Fake::start(Script { saves: vec![], break_after: Some(1), ..Script::default() }).await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    let kept = fs::File::open(&path).unwrap();
    let client = Client::new(vec![node.endpoint()], Duration::from_millis(400));
    let fault = client.save_version(SaveOptions::new(name(), file(&path, true))).await.unwrap_err();
    assert_eq!((code(&fault), fault.outcome()), (Some(Code::Unavailable), Outcome::Unknown), "{fault}");
    assert_eq!(fs::read(&path).unwrap(), b"state");
    assert_eq!(node.spooled(), 0);
    assert_ne!(
        path.metadata().unwrap().ino(),
        kept.metadata().unwrap().ino(),
        "the node may own the original inode now"
    );
}

#[tokio::test]
async fn moving_a_hard_linked_file_copies_it_and_removes_only_that_link() {
    let node = Fake::start(Script { saves: vec![Ok(Progress::Done(saved()))], ..Script::default() }).await;
    let (path, other) = (node.dir().join("state"), node.dir().join("other"));
    fs::write(&path, "state").unwrap();
    fs::hard_link(&path, &other).unwrap();
    client(&[&node]).save_version(SaveOptions::new(name(), file(&path, true))).await.unwrap();
    assert!(!path.exists());
    assert_eq!((fs::read(&other).unwrap(), other.metadata().unwrap().nlink()), (b"state".to_vec(), 1));
    assert_eq!(node.spooled(), 0);
}

#[tokio::test]
async fn refusal_after_failover_keeps_the_outcome_unknown() {
    let refused = Error::new(Code::Conflict, "n1 owns it");
    for (sent, outcome) in [(true, Outcome::Unknown), (false, Outcome::None)] {
        // The first node dies either during the save or earlier, at the hello. Its first reply names its cluster.
        let break_after = Some(1 + usize::from(sent));
        let first = Fake::start(Script { break_after, ..Script::default() }).await;
        let second = Fake::start(Script { saves: vec![Err(refused.clone())], ..Script::default() }).await;
        let path = first.dir().join("state");
        fs::write(&path, "state").unwrap();
        let save = SaveOptions::new(name(), file(&path, false));
        let fault = client(&[&first, &second]).save_version(save).await.unwrap_err();
        assert_eq!((code(&fault), fault.outcome()), (Some(Code::Conflict), outcome), "{fault}");
    }
}

#[tokio::test]
async fn save_through_a_remote_node_is_invalid() {
    let node = Fake::start(Script { elsewhere: true, ..Script::default() }).await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    let fault = client(&[&node]).save_version(SaveOptions::new(name(), file(&path, false))).await.unwrap_err();
    assert_eq!((code(&fault), fault.outcome()), (Some(Code::Invalid), Outcome::None));
}

#[tokio::test]
async fn save_picks_the_local_node_among_the_endpoints() {
    let elsewhere = Fake::start(Script { elsewhere: true, ..Script::default() }).await;
    let here = Fake::start(Script { saves: vec![Ok(Progress::Done(saved()))], ..Script::default() }).await;
    let path = here.dir().join("state");
    fs::write(&path, "state").unwrap();
    client(&[&elsewhere, &here]).save_version(SaveOptions::new(name(), file(&path, false))).await.unwrap();
    let fault = client(&[&elsewhere]).save_version(SaveOptions::new(name(), file(&path, false))).await.unwrap_err();
    assert_eq!(code(&fault), Some(Code::Invalid));
}

#[tokio::test]
async fn unreadable_spool_fails_a_save_only_if_no_other_endpoint_is_local() {
    let unreadable = Fake::start(Script::default()).await;
    // Unlike missing permissions, a directory in place of the marker also stops root.
    let mark = unreadable.dir().join("spool").join(SPOOL_MARK);
    fs::remove_file(&mark).unwrap();
    fs::create_dir(&mark).unwrap();
    let here = Fake::start(Script { saves: vec![Ok(Progress::Done(saved()))], ..Script::default() }).await;
    let options = || SaveOptions::new(name(), Source::stream(&b"state"[..]));
    assert_eq!(client(&[&unreadable, &here]).save_version(options()).await.unwrap().saved, saved());

    let remote = Fake::start(Script { elsewhere: true, ..Script::default() }).await;
    let down = format!("unix:{}", here.dir().join("nobody").display());
    for other in [unreadable.endpoint(), remote.endpoint(), down] {
        let fault =
            Client::new(vec![unreadable.endpoint(), other], TIMEOUT).save_version(options()).await.unwrap_err();
        assert!(fault.to_string().starts_with("cannot recognise the spool"), "{fault}");
    }
}

/// Creates the source of a save from a file.
type Sourcing = fn(&std::path::Path) -> Source;

#[tokio::test]
async fn save_without_progress_times_out() {
    let leaderless = || Err::<Progress<Saved>, _>(Error::unavailable("no leader"));
    let copied = |path: &std::path::Path| file(path, false);
    let scripts: [(_, Sourcing, _); 4] = [
        (leaderless(), copied, Outcome::None),
        // The spooled file is synced again for each attempt, which must not count as progress.
        (leaderless(), |path| file(path, true), Outcome::None),
        (leaderless(), |_| Source::stream(&b"state"[..]), Outcome::None),
        (Ok(Progress::Running { done: 7, total: 9, steps: 7 }), copied, Outcome::Unknown),
    ];
    for (answer, source, outcome) in scripts {
        // On a busy machine, the deadline can pass before the first attempt, or before the reply to the last one.
        for tries_left in (0..5).rev() {
            let node =
                Fake::start(Script { saves: (0..100).map(|_| answer.clone()).collect(), ..Script::default() }).await;
            let path = node.dir().join("state");
            fs::write(&path, "state").unwrap();
            let client = Client::new(vec![node.endpoint()], Duration::from_millis(500));
            let save = client.save_version(SaveOptions::new(name(), source(&path)));
            let fault = tokio::time::timeout(TIMEOUT, save).await.unwrap().unwrap_err();
            assert_eq!(code(&fault), Some(Code::Unavailable), "{fault}");
            if fault.outcome() == outcome {
                break;
            }
            assert!(tries_left > 0, "the outcome is never {outcome:?}: {fault}");
        }
    }
}

#[tokio::test]
async fn steps_without_bytes_count_as_progress() {
    let running = |steps| Ok(Progress::Running { done: 9, total: 9, steps });
    let saves = (0..60).map(running).chain([Ok(Progress::Done(saved()))]).collect();
    let node = Fake::start(Script { saves, ..Script::default() }).await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    let client = Client::new(vec![node.endpoint()], Duration::from_millis(500));
    assert_eq!(client.save_version(SaveOptions::new(name(), file(&path, false))).await.unwrap().saved, saved());
}

#[tokio::test]
async fn file_written_into_the_spool_is_saved() {
    let node = Fake::start(Script { saves: vec![Ok(Progress::Done(saved()))], ..Script::default() }).await;
    let client = client(&[&node]);
    let hello = client.hello().await.unwrap();
    let mut file = Spool::recognise(&hello.spool, hello.incarnation).unwrap().unwrap().writer().unwrap();
    file.write_all(b"direct").unwrap();
    client.save_version(SaveOptions::new(name(), Source::Spooled(file.commit()))).await.unwrap();
    assert_eq!(node.saves()[0].1, b"direct");
    assert_eq!(node.spooled(), 0);
}

#[tokio::test]
async fn dropped_save_restores_the_file_and_empties_the_spool() {
    let node = Fake::start(Script { saves: vec![], ..Script::default() }).await;
    let path = node.dir().join("state");
    fs::write(&path, "state").unwrap();
    let client = client(&[&node]);
    let save = client.save_version(SaveOptions::new(name(), file(&path, true)));
    let asked = async {
        while node.saves().is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        saved = save => panic!("{saved:?}"),
        () = asked => {}
    }
    assert!(path.exists() && node.spooled() == 0);
}

#[tokio::test]
async fn read_fails_over_to_a_node_that_replies() {
    let without =
        Fake::start(Script { lists: Some(Err(Error::unavailable("no leader"))), ..Script::default() }).await;
    let with = Fake::start(Script { lists: Some(Ok(vec![])), ..Script::default() }).await;
    let nobody = "127.0.0.1:1".to_owned();
    let client = Client::new(vec![nobody, without.endpoint(), with.endpoint()], TIMEOUT);
    assert_eq!(client.list(ListRequest::default()).await, Ok(vec![]));
}

#[tokio::test]
async fn claim_uses_a_different_request_id_on_each_node() {
    let first = Fake::start(Script { break_after: Some(2), ..Script::default() }).await;
    let second = Fake::start(Script::default()).await;
    let request = request_id::new_id();
    client(&[&first, &second]).claim(ClaimOptions { request, ..ClaimOptions::new(name()) }).await.unwrap();
    let (first, second) = (first.claims(), second.claims());
    assert_eq!(second.len(), 1);
    assert!(!first.contains(&second[0]) && second[0] != request);
}

#[tokio::test]
async fn watch_resumes_at_its_revision_on_the_next_node() {
    let cluster = ClusterId(Uuid::from_u128(9));
    let event = |revision| Event {
        revision,
        at: WallTime(0),
        change: Change::Created,
        name: name(),
        version: None,
        epoch: Epoch(1),
        owner: None,
    };
    let answer = |events, next, relist| Watched { cluster, events, next, relist };
    let quiet = answer(vec![], 5, false);
    let first = Script {
        watches: vec![quiet, answer(vec![event(7), event(7)], 8, false)],
        break_after: Some(3),
        ..Script::default()
    };
    let second =
        Script { watches: vec![answer(vec![], 20, true), answer(vec![event(21)], 22, false)], ..Script::default() };
    let (first, second) = (Fake::start(first).await, Fake::start(second).await);
    let mut watch = client(&[&first, &second]).watch("db/", None);
    let mut received = Vec::new();
    for _ in 0..4 {
        received.push(watch.next().await.unwrap());
    }
    assert_eq!(received, [News::Event(event(7)), News::Event(event(7)), News::Relist(20), News::Event(event(21))]);
    let asked = |node: &Fake| node.watches().iter().map(|r| (r.from, r.cluster)).collect::<Vec<_>>();
    assert_eq!(asked(&first)[..2], [(None, None), (Some(5), Some(cluster))]);
    assert_eq!(asked(&second), [(Some(8), Some(cluster)), (Some(20), Some(cluster))]);
    // If `next` is cancelled, the following call repeats the same request.
    for count in [3, 4] {
        let asked = async {
            while second.watches().len() < count {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            news = watch.next() => panic!("{news:?}"),
            () = asked => {}
        }
    }
    assert_eq!(asked(&second)[2..], [(Some(22), Some(cluster)); 2]);
}
