//! The client library and its examples work as documented, including after a node failure.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cairn_client::{
    Ack, Change, ClaimOptions, Client, ErrorKind, Kind, LoadOptions, SaveOptions, Source, Update, Version,
};
use cairn_tests::agent::Agent;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, ports};
use rustix::process::{Pid, Signal, kill_process};

/// The number of primes below [`LIMIT`].
const FOUND: u64 = 148_933;
const LIMIT: u64 = 2_000_000;

fn primes(cluster: &Cluster, node: &str, limit: u64) -> Command {
    let mut command = Command::new(bins::example("primes"));
    command.args(["jobs/primes", &limit.to_string()]).env("CAIRN_ENDPOINTS", cluster.node(node).endpoint);
    command.stdin(Stdio::null());
    command
}

/// Starts an endless `primes` run and waits until it has saved twice.
fn start_endless(cluster: &Cluster, node: &str) -> Child {
    let mut command = primes(cluster, node, u64::MAX);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert_eq!(lines.by_ref().filter(|line| line.starts_with("saved at")).take(2).count(), 2);
    std::thread::spawn(move || lines.for_each(drop));
    child
}

#[test]
fn application_resumes_on_another_node_and_the_old_instance_is_fenced() {
    let cluster = Cluster::start(3, 1);
    let mut lost = start_endless(&cluster, "n1");
    cluster.kill("n1");
    lost.kill().unwrap();
    lost.wait().unwrap();

    // This instance is suspended, and resumes after another one has taken over.
    let stale = start_endless(&cluster, "n2");
    let process = Pid::from_child(&stale);
    kill_process(process, Signal::STOP).unwrap();
    let run = Run::of(&mut primes(&cluster, "n3", LIMIT)).expect(0);
    let output = run.text();
    assert!(output.starts_with("resumed at "), "{output}");
    assert!(output.ends_with(&format!("{FOUND} primes below {LIMIT}\n")), "{output}");
    kill_process(process, Signal::CONT).unwrap();
    let fenced = Run::from(stale.wait_with_output().unwrap()).expect(1);
    assert!(fenced.stderr.contains("has another owner now"), "{fenced:?}");
}

#[test]
fn tour_example_runs_to_completion() {
    let cluster = Cluster::start(2, 1);
    let mut tour = Command::new(bins::example("tour"));
    let output = Run::of(tour.args(["n1", "n2"].map(|node| cluster.node(node).endpoint))).expect(0).text();
    for line in
        ["durable on 3 nodes", "epoch 2 belongs to n2", "observed the change of owner", "epoch 3 belongs to n1"]
    {
        assert!(output.contains(line), "{line:?} is missing: {output}");
    }
    let left = cluster.cairn("n2", ["ls"]).expect(0).json();
    assert_eq!(left["segments"], serde_json::json!([]));
}

#[test]
fn quickstart_example_saves_two_versions() {
    let cluster = Cluster::start(2, 1);
    let state = cluster.scratch().join("state.db");
    fs::write(&state, "the state").unwrap();
    let mut quickstart = Command::new(bins::example("quickstart"));
    Run::of(quickstart.current_dir(cluster.scratch()).env("CAIRN_ENDPOINTS", cluster.node("n1").endpoint)).expect(0);
    let shown = cluster.show("n2", "app/state");
    assert_eq!((&shown["head"], &shown["epoch"]), (&2.into(), &2.into()), "{shown}");
    assert_eq!(fs::read(state).unwrap(), b"the state");
}

#[tokio::test]
async fn library_saves_and_loads_files_and_trees_and_manages_versions() {
    let cluster = Cluster::start(2, 1);
    let [here, there] = ["n1", "n2"].map(|node| Client::new([cluster.node(node).endpoint]));
    let [tree, file, restored] = ["tree", "tree/file", "restored"].map(|path| cluster.scratch().join(path));
    fs::create_dir(&tree).unwrap();
    fs::write(&file, "one").unwrap();
    here.save("app/tree", &tree).await.unwrap();
    assert_eq!(there.load("app/tree", &restored).await.unwrap().kind(), Kind::Tree);
    assert_eq!(fs::read(restored.join("file")).unwrap(), b"one");

    let options = SaveOptions::new().if_new().label("app", "bank").request_id("first");
    let first = here.save_with("app/file", Source::moved_file(&file), options.clone()).await.unwrap();
    assert_eq!((first.version(), first.replicas().len(), file.exists()), (Version::new(1), 2, false));
    let repeated = here.save_with("app/file", Source::bytes("one"), options).await.unwrap();
    assert_eq!(repeated.version(), first.version());
    let taken = here.save_with("app/file", Source::bytes("two"), SaveOptions::new().if_new()).await.unwrap_err();
    assert_eq!((taken.kind(), taken.may_have_taken_effect()), (ErrorKind::Conflict, false), "{taken:?}");

    here.pin("app/file", first.version()).await.unwrap();
    for content in ["two", "three"] {
        here.save_with("app/file", Source::bytes(content), SaveOptions::new().keep(5).ack(Ack::All)).await.unwrap();
    }
    here.remove_version("app/file", Version::new(2)).await.unwrap();
    let shown = there.show("app/file").await.unwrap();
    let versions: Vec<_> = shown.versions().iter().map(|info| (info.version().get(), info.is_pinned())).collect();
    assert_eq!(versions, [(1, true), (3, false)]);
    assert_eq!(shown.labels()["app"], "bank");
    let oldest = LoadOptions::new().version(first.version());
    there.load_to_writer("app/file", fs::File::create(&file).unwrap(), oldest).await.unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"one");

    here.remove("app/tree").await.unwrap();
    let listed = there.list("app/").await.unwrap();
    let listed: Vec<_> = listed.iter().map(|segment| (segment.name(), segment.size())).collect();
    assert_eq!(listed, [("app/file", Some(5))]);
    assert_eq!(there.show("app/tree").await.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn library_lease_excludes_other_nodes_and_its_watch_reports_the_takeover() {
    const LEASE: Duration = Duration::from_secs(600);
    let cluster = Cluster::start(2, 1);
    let [here, there] = ["n1", "n2"].map(|node| Client::new([cluster.node(node).endpoint]));
    let mut watch = there.watch("app").await.unwrap();
    let epoch = here.claim_with("app", ClaimOptions::new().create(Kind::File).lease(LEASE)).await.unwrap().epoch();
    let save = || here.save_with("app", Source::bytes("state"), SaveOptions::new().epoch(epoch));
    save().await.unwrap();
    assert_eq!(there.claim("app").await.unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(here.renew("app", epoch).await.unwrap(), LEASE);

    here.release("app", epoch).await.unwrap();
    let (loaded, bytes) = there.load_bytes("app", LoadOptions::new().lease(LEASE)).await.unwrap();
    assert!(loaded.epoch() > epoch && bytes == b"state", "{loaded:?}");
    assert_eq!(save().await.unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(here.renew("app", epoch).await.unwrap_err().kind(), ErrorKind::Conflict);

    let mut events = Vec::new();
    let takeover = loop {
        let Update::Event(event) = watch.next().await.unwrap() else { panic!("the history has a gap") };
        if event.epoch() == loaded.epoch() {
            break event;
        }
        events.push(event);
    };
    assert_eq!((takeover.change(), takeover.owner()), (Change::Owner, Some("n2")));
    assert_eq!(events[0].change(), Change::Created);
    assert!(events.iter().any(|event| event.change() == Change::Version), "{events:?}");
    let mut again = here.watch_from("app", takeover.revision()).unwrap();
    assert_eq!(again.next().await.unwrap(), Update::Event(takeover));
}

#[tokio::test]
async fn http_port_as_endpoint_fails_immediately_with_the_right_port() {
    let cluster = Cluster::start(1, 0);
    let error = Client::new([cluster.node("n1").http]).list("").await.unwrap_err();
    assert!(!error.is_retryable() && error.hint().unwrap().contains("not its HTTP port"), "{error:?}");
}

/// Runs an example under the failover agent on `node`.
fn agent(cluster: &Cluster, node: &str, name: &str, more: &[&str], words: &[&str]) -> Agent {
    let dir = cluster.scratch().join(node);
    fs::create_dir_all(&dir).unwrap();
    let mut command = cluster.command(node, ["run", name, "--every", "never", "--lease", "4s", "--state"]);
    command.arg(dir.join("state")).args(more).arg("--").args(words);
    Agent::start(command)
}

#[test]
fn ledger_under_constant_writes_fails_over_intact() {
    let cluster = Cluster::start(3, 1);
    let program = bins::example("ledger");
    let run = |node: &str, more: &[&str]| {
        let live = cluster.scratch().join(format!("{node}.db"));
        agent(&cluster, node, "app/ledger", more, &[program.to_str().unwrap(), live.to_str().unwrap()])
    };
    let mut first = run("n1", &[]);
    first.until_output("begins with 0 entries");
    let mut second = run("n2", &["--standby"]);
    second.until("standing_by");
    first.until_output("saved ");
    cluster.kill("n1");
    first.kill();
    let saved = first.until_output("saved ");
    let begun = second.until_output("begins with ");
    let number = |text: &str| text.split(' ').next().unwrap().parse::<u64>().unwrap();
    assert!(number(&begun) >= number(&saved), "{saved} was acknowledged, but the standby started with {begun}");
    assert!(begun.ends_with("in epoch 3"), "{begun}");
    second.until_output("saved ");
}

#[test]
fn counter_client_continues_across_a_failover() {
    let cluster = Cluster::start(3, 1);
    let program = bins::example("counter");
    let mut ports = ports::reserve(2);
    let servers = [(); 2].map(|()| format!("127.0.0.1:{}", ports.next().unwrap()));
    let run = |node: &str, more: &[&str], server: &str| {
        agent(&cluster, node, "app/counter", more, &[program.to_str().unwrap(), "serve", server])
    };
    let mut first = run("n1", &[], &servers[0]);
    first.until_output("serving from count 0,");
    let mut second = run("n2", &["--standby"], &servers[1]);
    second.until("standing_by");
    let mut client = Command::new(&program);
    client.args(["add", &servers.join(","), "60"]).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut client = client.spawn().unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines().map_while(Result::ok);
    let before: Vec<String> = lines.by_ref().take(20).collect();
    cluster.kill("n1");
    first.kill();
    // The replies must be consecutive: no increment is lost or applied twice.
    let replies: Vec<String> = before.into_iter().chain(lines).collect();
    assert!(client.wait().unwrap().success(), "{replies:?}");
    let counts: Vec<u64> = replies.iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect();
    assert_eq!(counts, (1..=60).collect::<Vec<u64>>(), "{replies:?}");
    assert!(replies[0].ends_with("epoch 2") && replies[59].ends_with("epoch 3"), "{replies:?}");
    until("the standby has reported its start", || (second.count("started") == 1).then_some(()));
}
