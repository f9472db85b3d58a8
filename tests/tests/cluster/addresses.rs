//! When all nodes change address at the same time, they report the problem and reconnect at the addresses given with
//! `--peer`.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_store::node::Role;
use cairn_tests::run::cairn;
use cairn_tests::site::{Host, Site};
use cairn_tests::wait::until;
use cairn_tests::{Run, files, ports, skipped};

fn run_cairn(host: &Host, args: &[&str]) -> Run {
    Run::of(&mut cairn(&host.addresses.rpc, args))
}

/// Returns the addresses of all nodes as `host` lists them, or `None` without a quorum.
fn listed(host: &Host) -> Option<Vec<String>> {
    let nodes = run_cairn(host, &["--timeout", "3s", "node", "ls"]);
    let endpoint = |node: &serde_json::Value| node["endpoint"].as_str().unwrap().to_owned();
    (nodes.code == 0).then(|| nodes.json()["nodes"].as_array().unwrap().iter().map(endpoint).collect())
}

#[test]
fn nodes_that_all_changed_address_reconnect_through_peer_flags() {
    let dir = tempfile::tempdir().unwrap();
    let mut site = Site::found(Site::plan(dir.path(), 3, 0, &[], ".").unwrap()).unwrap();
    let saved: Vec<_> = (0..3)
        .map(|number| {
            let (name, host) = (format!("app/{number}"), &site.hosts[number]);
            let file = files::random(dir.path(), &format!("state-{number}"), files::BLOCK + 5, number as u64);
            run_cairn(host, &["save", &name, file.to_str().unwrap()]).expect(0);
            (name, file)
        })
        .collect();
    site.stop_all().unwrap();

    // Keep the data directories, but change the ports.
    site.hosts = Site::plan(dir.path(), 3, 0, &[], ".").unwrap();
    site.start_all().unwrap();
    let error = until("a client receives the reason", || {
        let error = run_cairn(&site.hosts[0], &["--timeout", "5s", "cluster", "status"]).expect(5).error();
        error["message"].as_str().unwrap().contains("at their known addresses: n2 at 127.0.0.1:").then_some(error)
    });
    assert!(error["hint"].as_str().unwrap().contains("cairnd start --peer"), "{error}");
    for host in &site.hosts {
        until("the log names the reason", || host.output().contains("do not answer at their known").then_some(()));
    }
    site.stop_all().unwrap();

    // Give every node all addresses, including its own.
    let new: Vec<String> = site.hosts.iter().map(|host| host.addresses.rpc.clone()).collect();
    for host in &mut site.hosts {
        host.flags = new.iter().flat_map(|address| ["--peer".to_owned(), address.clone()]).collect();
    }
    site.start_all().unwrap();
    until("every node shows the new addresses", || {
        site.hosts.iter().all(|host| listed(host).as_ref() == Some(&new)).then_some(())
    });
    let out = dir.path().join("out");
    for (name, file) in &saved {
        run_cairn(&site.hosts[1], &["load", name, "--force", "--out", out.to_str().unwrap()]).expect(0);
        files::same(&out, file);
    }
    site.until_whole().unwrap();
    let (name, file) = &saved[2];
    run_cairn(&site.hosts[2], &["save", name, file.to_str().unwrap()]).expect(0);

    // Later starts do not need the flag.
    site.stop_all().unwrap();
    site.hosts.iter_mut().for_each(|host| host.flags.clear());
    site.start_all().unwrap();
    site.until_whole().unwrap();
}

/// Returns a host that advertises a host name. It runs in its own mount namespace, with `hosts` as its `/etc/hosts`.
fn named_host(dir: &Path, number: usize, hosts: &Path) -> Host {
    let name = format!("n{number}");
    let ports: Vec<u16> = ports::reserve(3).collect();
    let at = |port: usize| format!("127.0.0.1:{}", ports[port]);
    let advertised = format!("{name}.test");
    let settings = [
        ("node.advertise", advertised.as_str()),
        ("listen.rpc", &at(0)),
        ("listen.data", &at(1)),
        ("listen.http", &at(2)),
    ];
    let mount = format!("mount --bind {} /etc/hosts && exec \"$0\" \"$@\"", hosts.display());
    let before = ["unshare", "--mount", "sh", "-c", &mount].map(Into::into).to_vec();
    let mut host = Host::apart(dir, name.parse().unwrap(), Role::Executor, "127.0.0.1", before, &settings).unwrap();
    (host.addresses.rpc, host.addresses.data, host.addresses.http) = (at(0), at(1), at(2));
    host
}

#[test]
fn running_node_resolves_host_names_again_when_peers_move() {
    let dir = tempfile::tempdir().unwrap();
    let names = dir.path().join("hosts");
    let point_to = |addresses: [&str; 3]| {
        let lines = addresses.iter().zip(1..).map(|(address, number)| format!("{address} n{number}.test\n"));
        fs::write(&names, lines.collect::<String>()).unwrap();
    };
    point_to(["127.0.0.1"; 3]);
    let hosts: Vec<Host> = (1..=3).map(|number| named_host(dir.path(), number, &names)).collect();
    let (program, words) = hosts[0].before.split_first().unwrap();
    if !Command::new(program).args(words).arg("true").output().is_ok_and(|tried| tried.status.success()) {
        return skipped("a private /etc/hosts needs root, `unshare` and `mount`");
    }
    let mut site = Site::found(hosts).unwrap();
    for host in &mut site.hosts[1..] {
        host.stop().unwrap();
        let config = dir.path().join(host.name.as_str()).join("cairnd.toml");
        let moved = fs::read_to_string(&config).unwrap().replace("127.0.0.1", "127.0.0.2");
        fs::write(&config, moved).unwrap();
        host.addresses.rpc = host.addresses.rpc.replace("127.0.0.1", "127.0.0.2");
    }
    point_to(["127.0.0.1", "127.0.0.2", "127.0.0.2"]);
    site.start_all().unwrap();
    site.until_whole().unwrap();
    until("the node that kept running reaches the others", || {
        let peers = run_cairn(&site.hosts[0], &["cluster", "peers"]).expect(0).json();
        peers["peers"].as_array().unwrap().iter().all(|peer| peer["reachable"] == true).then_some(())
    });
    let file = files::random(dir.path(), "state", files::BLOCK + 5, 1);
    run_cairn(&site.hosts[0], &["save", "app", file.to_str().unwrap()]).expect(0);
}
