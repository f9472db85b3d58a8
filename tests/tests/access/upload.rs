//! A machine without a node saves by uploading to one. A mount namespace hides the nodes' directories from it.

use std::assert_matches;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Stdio;

use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::wire::ranges::{Ask, HoleList};
use cairn_client_protocol::wire::upload::{Admission, Upload, UploadAnswer, UploadDone, UploadEnd};
use cairn_client_protocol::wire::{self, Welcome};
use cairn_client_requests::connection::dial::{Connect, Stream};
use cairn_store::digest::Digest;
use cairn_store::segment::SIZE_MAX;
use cairn_tests::confined::Namespace;
use cairn_tests::lines::assert_refused;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, prepared};
use tokio::io::AsyncWriteExt;

use super::machine::Machine;
use super::user::{User, block_on};
use super::{CLUSTER, assert_denied, operate};

/// A client with a key that sees none of these directories.
struct Laptop {
    user: User,
    mounts: Namespace,
}

impl Laptop {
    fn new(user: User, hidden: &[&std::path::Path]) -> Option<Self> {
        let setup: String = hidden.iter().map(|dir| format!("mount -t tmpfs none {}\n", dir.display())).collect();
        Some(Self { mounts: Namespace::of_mounts(&user.path(""), &setup)?, user })
    }

    fn beside(cluster: &Cluster, key: &str) -> Option<Self> {
        Self::new(User::issued(operate(cluster, &format!("key new {key} --on {key}"))), &[cluster.dir()])
    }

    /// Runs a command line, in which `@` stands for the client's directory.
    #[track_caller]
    fn run(&self, endpoints: &str, line: &str) -> Run {
        let line = line.replace('@', self.user.path("").to_str().unwrap());
        Run::of(&mut self.mounts.enter(&self.user.command(endpoints, &line)))
    }
}

fn endpoints(cluster: &Cluster, nodes: &[&str]) -> String {
    nodes.iter().map(|node| cluster.node(node).endpoint).collect::<Vec<_>>().join(",")
}

fn until_spool_is_empty(node: &Machine) {
    until("the upload is removed", || (files::names(&node.path("data/spool")) == [".node"]).then_some(()));
}

#[test]
fn files_and_directories_are_uploaded_and_the_contacted_node_owns_them() {
    let cluster = CLUSTER.get();
    let Some(laptop) = Laptop::beside(&cluster, "laptop") else { return };
    let (user, all) = (&laptop.user, endpoints(&cluster, &["n2", "n1", "n3"]));
    for size in [0, 1, (5 << 20) + 123] {
        let file = files::random(&user.path(""), "file", size, size);
        let saved = laptop.run(&all, "save laptop/file @file").expect(0).json();
        assert_eq!((&saved["owner"], &saved["digest"]), (&"n2".into(), &files::digest(&file).into()));
        assert_eq!(saved["replicas"].as_array().unwrap().len(), 2);
        laptop.run(&all, "load laptop/file --force --out @loaded").expect(0);
        files::same(&user.path("loaded"), &file);
    }
    fs::create_dir(user.path("dir")).unwrap();
    fs::rename(user.path("file"), user.path("dir/inner")).unwrap();
    assert_eq!(laptop.run(&all, "save laptop/dir @dir").expect(0).json()["kind"], "tree");
    laptop.run(&all, "load laptop/dir --out @dir-loaded").expect(0);
    files::same(&user.path("dir-loaded/inner"), &user.path("dir/inner"));

    laptop.run(&all, "save laptop/moved @loaded --move").expect(0);
    assert!(!user.path("loaded").exists());
}

#[test]
fn stream_is_uploaded_through_the_socket() {
    let n1 = Machine::new("n1", &[]).found();
    let (user, socket) = (User::keyless(), format!("unix:{}", n1.path("data/cairnd.sock").display()));
    let mut command = user.command(&socket, "save piped - --upload --replicas 0");
    let mut save = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    save.stdin.take().unwrap().write_all(&fs::read(user.path("state")).unwrap()).unwrap();
    assert!(save.wait().unwrap().success());
    user.assert_loads(&socket, "piped", &user.path("state"));
    until_spool_is_empty(&n1);
}

#[test]
fn holes_are_neither_sent_nor_stored() {
    let cluster = CLUSTER.get();
    let user = User::issued(operate(&cluster, "key new sparse --on sparse"));
    let file = File::create(user.path("sparse")).unwrap();
    file.set_len(200 << 20).unwrap();
    file.write_all_at(b"data", (130 << 20) + 7).unwrap();
    let n1 = cluster.node("n1").endpoint;
    let saved = user.run(&n1, "save sparse sparse --upload --replicas 0").expect(0).json();
    assert_eq!(saved["digest"], files::digest(&user.path("sparse")));
    let loaded = user.run(&n1, "load sparse").expect(0).json();
    assert!(fs::metadata(loaded["path"].as_str().unwrap()).unwrap().blocks() * 512 < 1 << 20);
}

#[test]
fn upload_follows_a_change_of_owner_only_with_the_new_epoch() {
    let cluster = CLUSTER.get();
    let Some(laptop) = Laptop::beside(&cluster, "fenced") else { return };
    let all = endpoints(&cluster, &["n1", "n2", "n3"]);
    let old = laptop.run(&all, "save fenced @state --request-id first").expect(0).json()["epoch"].clone();
    let new = cluster.cairn("n3", ["claim", "fenced"]).expect(0).json()["epoch"].clone();
    let hint = |line: &str| laptop.run(&all, line).expect(4).error()["hint"].as_str().unwrap().to_owned();
    assert!(hint("save fenced @state").contains("pass the --epoch"));
    assert!(hint(&format!("save fenced @state --epoch {old}")).contains("stop saving"));
    assert_eq!(laptop.run(&all, "save fenced @state --request-id first").expect(0).json()["version"], 1);
    let saved = laptop.run(&all, &format!("save fenced @state --epoch {new}")).expect(0).json();
    assert_eq!((&saved["owner"], &saved["version"]), (&"n3".into(), &2.into()));
}

#[test]
fn upload_waits_for_an_owner_that_restarts() {
    let mut cluster = prepared::start(3, 0, &[]);
    let user = User::issued(operate(&cluster, "key new patient"));
    let all = endpoints(&cluster, &["n1", "n2", "n3"]);
    let epoch = user.run(&all, "save patient state --upload").expect(0).json()["epoch"].clone();
    cluster.kill("n1");
    let lines = ["save patient state --upload".to_owned(), format!("save patient state --upload --epoch {epoch}")];
    for line in &lines {
        assert_eq!(user.run(&all, &format!("{line} --timeout 3s")).expect(5).error()["outcome"], "none");
    }
    let saves =
        lines.map(|line| user.command(&all, &format!("{line} --timeout 2m")).stdout(Stdio::null()).spawn().unwrap());
    cluster.revive("n1");
    assert!(saves.into_iter().all(|mut save| save.wait().unwrap().success()));
    assert_eq!(cluster.show("n2", "patient")["head"], 3);
}

#[test]
fn upload_suggests_a_claim_while_the_owner_is_down_and_succeeds_with_it() {
    let cluster = prepared::start(3, 0, &[]);
    let user = User::issued(operate(&cluster, "key new ci --on ci"));
    let all = endpoints(&cluster, &["n1", "n2", "n3"]);
    let save = || user.run(&all, "save ci state --upload --claim --timeout 2m").expect(0).json();
    assert_eq!(save()["owner"], "n1");
    cluster.kill("n1");
    cluster.until_state("n2", "n1", "down");
    let mut plain = user.command(&all, "save ci state --upload --timeout 2m -o table");
    let mut plain = plain.stderr(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(plain.stderr.take().unwrap()).lines().map(Result::unwrap);
    let is_suggested = lines.take_while(|line| !line.starts_with("error:")).any(|line| line.contains("add --claim"));
    plain.kill().unwrap();
    plain.wait().unwrap();
    assert!(is_suggested);
    let saved = save();
    assert_eq!((&saved["version"], &saved["epoch"]), (&2.into(), &2.into()));
}

#[test]
fn save_claims_only_if_it_must_and_can_succeed() {
    let cluster = CLUSTER.get();
    let user = User::issued(operate(&cluster, "key new claiming --on claiming"));
    let save = |node, more: &str| user.run(&cluster.node(node).endpoint, &format!("save claiming --claim {more}"));
    for (node, epoch) in [("n2", 1), ("n1", 2), ("n1", 2)] {
        assert_eq!(save(node, "state").expect(0).json()["epoch"], epoch);
    }
    let once = "state --if-version 3 --request-id once";
    assert_eq!(["n1", "n2"].map(|node| save(node, once).expect(0).json()["version"].clone()), [4, 4]);
    assert_refused(save("n2", "state --if-version 1"), 4, "the newest version of claiming is 4");
    assert_refused(save("n2", ". --upload"), 4, "is a file");
    assert_refused(save("n2", "state --epoch 2"), 2, "cannot claim");
    operate(&cluster, "claim claiming --lease 1h").expect(0);
    assert_refused(save("n1", "state"), 4, "is leased");
    assert_refused(save("n2", "state --upload"), 4, "under a lease");
    assert_eq!(cluster.show("n1", "claiming")["epoch"], 3);
}

#[test]
fn machine_with_a_node_does_not_upload_by_itself() {
    let n1 = Machine::new("n1", &[]).found();
    let spool = n1.path("data/spool");
    let Some(laptop) = Laptop::new(User::issued(n1.cairn("key new app")), &[&spool]) else { return };
    let save = "save app @state --replicas 0 --timeout 2s";
    // The machine's own node is down. Its port is reserved and nothing listens there.
    let own = Machine::new("n2", &[]);
    let waited = laptop.run(&format!("{},{}", own.rpc, n1.rpc), save).expect(5).error();
    assert_eq!(waited["outcome"], "none");
    // It has a spool at the same path, and is not among the endpoints.
    fs::write(laptop.mounts.path(&spool.join(".node")), "another node").unwrap();
    let refused = laptop.run(&n1.rpc, save).expect(2).error();
    assert!(refused["hint"].as_str().unwrap().contains("--upload"), "{refused}");
    laptop.run(&n1.rpc, "save app @state --replicas 0 --upload").expect(0);
}

#[test]
fn upload_needs_the_right_to_save_the_name_and_room_on_the_node() {
    let n1 = Machine::new("n1", &[("node.capacity", "1MiB")]).found();
    let user = User::issued(n1.cairn("key new web --on web"));
    assert_denied(&user.run(&n1.rpc, "save other state --upload --replicas 0"), "save");
    files::random(&user.path(""), "large", 2 << 20, 1);
    let refused = user.run(&n1.rpc, "save web large --upload --replicas 0 --move").expect(7).error();
    assert!(refused["message"].as_str().unwrap().contains("no space"), "{refused}");
    assert!(user.path("large").exists());
    n1.cairn("show web").expect(3);
}

#[test]
fn repeated_save_whose_upload_is_refused_does_not_deny_its_commit() {
    let n1 = Machine::new("n1", &[("node.capacity", "3MiB")]).found();
    let user = User::issued(n1.cairn("key new web --on web"));
    files::random(&user.path(""), "large", 2 << 20, 1);
    let save = "save web large --upload --replicas 0 --request-id 1d8f1339-455f-42f8-9ece-1a3df4412fd2";
    user.run(&n1.rpc, save).expect(0);
    assert_eq!(user.run(&n1.rpc, save).expect(7).error()["outcome"], "unknown");
}

#[test]
fn lower_keep_makes_room_on_a_full_node() {
    let n1 = Machine::new("n1", &[("node.capacity", "1MiB")]).found();
    let user = User::issued(n1.cairn("key new web --may save"));
    files::random(&user.path(""), "third", 300 << 10, 1);
    let save = |flags: &str| user.run(&n1.rpc, &format!("save web third --upload {flags}"));
    let kept = || n1.cairn("show web").expect(0).json()["versions"].as_array().unwrap().len();
    for code in [0, 0, 0, 7] {
        save("--keep 9").expect(code);
    }
    files::random(&user.path(""), "large", 2 << 20, 2);
    user.run(&n1.rpc, "save web large --upload --keep 1").expect(7);
    save("--keep 1 --replicas 1").expect(7);
    save("--keep 1 --if-version 1").expect(4);
    assert_eq!(kept(), 3, "a save that is refused for another reason removes nothing");
    assert_eq!(save("--keep 1").expect(0).json()["version"], 4);
    assert_eq!(kept(), 1);
}

/// Opens an upload of `size` bytes, and returns the node's answer.
async fn begin(user: &User, node: &Machine, size: u64) -> (Box<dyn Stream>, UploadAnswer) {
    let process = user.client(&node.rpc).hello().await.unwrap().process;
    let mut stream = user.connect(&node.rpc).await.unwrap();
    First::Introduction(Introduction::uploader()).send(&mut stream).await.unwrap();
    assert_eq!(wire::receive::<Welcome>(&mut stream).await.unwrap().0, Ok(()));
    let upload = Upload { name: "web".parse().unwrap(), epoch: None, process, size, holes: HoleList(Vec::new()) };
    wire::send(&mut stream, &upload).await.unwrap();
    let answer = wire::receive(&mut stream).await.unwrap();
    (stream, answer)
}

/// Uploads the bytes `state`, and claims that they have the digest of `claimed`.
async fn finish(user: &User, node: &Machine, claimed: &[u8]) -> (Box<dyn Stream>, UploadDone) {
    let (mut stream, _) = begin(user, node, 5).await;
    assert_matches!(wire::receive(&mut stream).await.unwrap(), Ask::Bytes(_));
    stream.write_all(b"state").await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(wire::receive::<Ask>(&mut stream).await.unwrap(), Ask::End);
    wire::send(&mut stream, &UploadEnd(Digest::of(claimed))).await.unwrap();
    let done = wire::receive(&mut stream).await.unwrap();
    (stream, done)
}

#[test]
fn broken_corrupt_and_abandoned_uploads_leave_nothing_behind() {
    let n1 = Machine::new("n1", &[("limits.idle", "2s")]).found();
    let user = User::issued(n1.cairn("key new web"));
    for size in [SIZE_MAX + 1, u64::MAX] {
        assert!(block_on(begin(&user, &n1, size)).1.0.unwrap_err().message.contains("at most"));
    }
    let (broken, answer) = block_on(begin(&user, &n1, 1 << 20));
    assert_eq!(answer.0, Ok(Admission::Accepted));
    drop(broken);
    let (_open, corrupt) = block_on(finish(&user, &n1, b"other"));
    assert!(corrupt.0.unwrap_err().message.contains("corrupted in transit"));
    let (_silent, done) = block_on(finish(&user, &n1, b"state"));
    assert!(done.0.is_ok());
    until_spool_is_empty(&n1);
}
