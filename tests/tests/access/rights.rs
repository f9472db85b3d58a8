//! A valid key can do only what its rights allow, and only on its names.

use std::collections::BTreeSet;

use cairn_client_protocol::api::history::RegisterNew;
use cairn_client_protocol::status_file::StatusFile;
use cairn_client_protocol::wire::{BackupAnswer, PullAnswer};
use cairn_store::access::Right;
use cairn_store::segment::Kind;
use cairn_tests::follower::Follower;
use cairn_tests::wait::until;
use cairn_tests::{Run, files};

use super::machine::Machine;
use super::user::{User, assert_key_refused, backup, block_on, exchange, pull_of};
use super::{CLUSTER, NO_KEY, assert_denied, operate};

/// The commands that need each right on a name. `NAME` stands for a segment with one version. In this order they all
/// succeed.
const ON_NAMES: [(Right, &[&str]); 5] = [
    (Right::Watch, &["ls NAME", "show NAME", "history NAME", "apps NAME"]),
    (Right::Load, &["load NAME", "load NAME --out loaded", "load NAME --on n2"]),
    (Right::Save, &["save NAME state", "pin NAME --version 1", "unpin NAME", "retain NAME --daily 7"]),
    (
        Right::Claim,
        &[
            "claim NAME --lease 10m",
            "renew NAME --epoch 2",
            "release NAME --epoch 2",
            "place NAME --anywhere",
            "maintenance NAME --end",
        ],
    ),
    (Right::Rm, &["rm NAME --dry-run", "rm NAME --version 1 --yes", "rm NAME --yes"]),
];
/// The commands that keep running, and begin by watching.
const WATCHING: [&str; 3] = ["watch NAME", "follow NAME", "run NAME --state restored -- true"];
/// The commands that need the right `monitor`.
const MONITORING: [&str; 5] =
    ["cluster status", "cluster health", "cluster repairs", "cluster upgrade", "global status"];
/// The commands that the rights `save`, `load` and `join` allow as well as `monitor`.
const LISTING_MEMBERS: [&str; 3] = ["node ls", "node show n1", "cluster peers"];
/// The commands on the RPC port that need the right `operate`.
const OPERATING: [&str; 14] = [
    "key ls",
    "key new escalated --may operate",
    "key renew escalated",
    "key rm escalated",
    "access status",
    "access close --yes",
    "access rotate",
    "node invite",
    "node check n2",
    "node drain n2 --yes",
    "node undrain n2",
    "node remove n2 --yes",
    "cluster upgrade --now",
    "cluster recovery --end --yes",
];

fn lacks(right: Right) -> String {
    format!("lacks the right \"{right}\"")
}

/// Returns the command that creates a key with all rights except `operate` and these.
fn key_without(missing: &[Right]) -> String {
    let words = |rights: &[Right]| rights.iter().map(|right| right.as_str()).collect::<Vec<_>>();
    let may: Vec<Right> =
        Right::ALL.into_iter().filter(|may| *may != Right::Operate && !missing.contains(may)).collect();
    format!("key new without-{} --may {}", words(missing).join("-"), words(&may).join(","))
}

#[test]
fn each_command_on_a_name_needs_exactly_its_right() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1").endpoint;
    let name = "rights/state";
    User::issued(operate(&cluster, "key new first-saver")).run(&n1, &format!("save {name} state")).expect(0);
    for (right, lines) in ON_NAMES {
        let without = User::issued(operate(&cluster, &key_without(&[right])));
        let only = User::issued(operate(&cluster, &format!("key new only-{right} --may {right} --on {name}")));
        for line in lines.iter().map(|line| line.replace("NAME", name)) {
            assert_denied(&without.run(&n1, &line), &lacks(right));
            only.run(&n1, &line).expect(0);
        }
        for line in WATCHING.iter().filter(|_| right == Right::Watch) {
            assert_denied(&without.run(&n1, &line.replace("NAME", name)), &lacks(right));
        }
    }
}

#[test]
fn each_command_on_the_cluster_needs_its_right() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1").endpoint;
    let monitor = User::issued(operate(&cluster, "key new only-monitor --may monitor"));
    let cases: [(&[&str], &[Right]); 2] = [
        (&MONITORING, &[Right::Monitor]),
        (&LISTING_MEMBERS, &[Right::Monitor, Right::Save, Right::Load, Right::Join]),
    ];
    for (lines, missing) in cases {
        let without = User::issued(operate(&cluster, &key_without(missing)));
        for line in lines {
            assert_denied(&without.run(&n1, line), &lacks(Right::Monitor));
            // The health check fails while a node is slow.
            until("the command succeeds", || (monitor.run(&n1, line).code == 0).then_some(()));
        }
    }

    let without = User::issued(operate(&cluster, &key_without(&[Right::Operate])));
    let operator = User::issued(operate(&cluster, "key new remote-operator --may operate"));
    for line in OPERATING.iter().chain(&["meta backup metadata"]) {
        assert_denied(&without.run(&n1, line), &lacks(Right::Operate));
    }
    // `cairn meta restore` would stop at its own check that the cluster is empty.
    let backup = block_on(operator.client(&n1).backup(&operator.path("metadata"), false)).unwrap();
    let error = block_on(without.client(&n1).restore(&backup, |_| {})).unwrap_err();
    assert!(error.message.contains(&lacks(Right::Operate)), "{error}");

    let without = User::issued(operate(&cluster, &key_without(&[Right::Join])));
    let machine = Machine::new("uninvited", &[]);
    let joined = Run::of(without.equip(&mut machine.cairnd_command(&format!("join --seed {n1}"))));
    assert_denied(&joined, &lacks(Right::Join));
    assert_eq!(operate(&cluster, "cluster status").expect(0).json()["nodes"], 3);
}

#[test]
fn key_that_may_save_and_remove_can_neither_bypass_nor_purge_a_history() {
    let cluster = CLUSTER.get();
    let user = User::issued(operate(&cluster, "key new without-histories --may watch,save,rm"));
    let client = user.client(&cluster.node("n1").endpoint);
    let name = "rights/history".parse().unwrap();
    let register = RegisterNew { request: client.new_request(), name, kind: Kind::File, wait: client.wait_in_all() };
    block_on(async {
        let error = client.send(&register).await.unwrap_err();
        assert!(error.message.contains(&lacks(Right::Claim)), "{error}");
        let error = client.purge_history(&register.name, false).await.unwrap_err();
        assert!(error.message.contains(&lacks(Right::Operate)), "{error}");
    });
}

#[test]
fn key_for_a_name_does_not_cover_a_longer_name() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1").endpoint;
    let shop = User::issued(operate(&cluster, "key new shop --on app/webshop"));
    let web = User::issued(operate(&cluster, "key new web --on app/web --may watch,load,save,claim,rm"));
    shop.run(&n1, "save app/webshop state").expect(0);
    for (right, lines) in ON_NAMES {
        for line in lines {
            assert_denied(&web.run(&n1, &line.replace("NAME", "app/webshop")), &lacks(right));
        }
    }
    assert_denied(&web.run(&n1, "save app state"), &lacks(Right::Save));
    assert_denied(&web.run(&n1, "save app/web state --base app/webshop"), &lacks(Right::Load));
    let shown = cluster.show("n1", "app/webshop");
    assert!(shown["head"] == 1 && shown["epoch"] == 1, "{shown}");
    for name in ["app/web", "app/web/state"] {
        web.run(&n1, &format!("save {name} state")).expect(0);
    }
}

#[test]
fn load_on_a_third_node_claims_only_with_the_right_to_claim() {
    let cluster = CLUSTER.get();
    let [n1, n2] = ["n1", "n2"].map(|node| cluster.node(node).endpoint);
    let key = |line: &str| User::issued(operate(&cluster, &format!("key new {line}")));
    let mover = key("mover --on third/state");
    mover.run(&n1, "save third/state state").expect(0);
    let line = "load third/state --on n3 --claim";
    assert_denied(&key("reader --may watch,load,save").run(&n2, line), &lacks(Right::Claim));
    assert_denied(&key("claimer --may watch,claim,save").run(&n2, line), &lacks(Right::Load));
    assert_denied(&key("neighbour --on third/other").run(&n2, line), "on third/state");
    assert_eq!(cluster.show("n1", "third/state")["owner"], "n1");
    mover.run(&n2, line).expect(0);
    assert_eq!(cluster.show("n1", "third/state")["owner"], "n3");
}

#[test]
fn move_and_rollback_need_all_their_rights() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1").endpoint;
    let key = |line: &str| User::issued(operate(&cluster, &format!("key new steer-{line}")));
    let all = key("all --on steer/state");
    all.run(&n1, "save steer/state state").expect(0);
    let (saver, claimer) = (key("saver --may watch,load,save"), key("claimer --may watch,load,claim"));
    let (back, away) = ("rollback steer/state --version 1", "move steer/state --to n2");
    assert_denied(&saver.run(&n1, back), &lacks(Right::Claim));
    assert_denied(&claimer.run(&n1, back), &lacks(Right::Save));
    assert_denied(&saver.run(&n1, away), &lacks(Right::Claim));
    assert_denied(&key("neighbour --on steer/other").run(&n1, back), "on steer/state");
    assert_eq!(cluster.show("n1", "steer/state")["epoch"], 1);
    all.run(&n1, back).expect(0);
    claimer.run(&n1, away).expect(0);
}

#[test]
fn data_port_serves_only_covered_copies_and_backs_up_only_for_operators() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1");
    let key = |line: &str| User::issued(operate(&cluster, &format!("key new {line}")));
    let owner = key("pull-owner --on pull/webshop");
    owner.run(&n1.endpoint, "save pull/webshop state").expect(0);
    let pull = pull_of(owner.run(&n1.endpoint, "load pull/webshop"));
    let pull_as = |user: &User| exchange::<PullAnswer>(&mut user.dial(&n1.data).unwrap(), &pull).unwrap().0;
    let back_up_as = |user: &User| exchange::<BackupAnswer>(&mut user.dial(&n1.data).unwrap(), &backup()).unwrap().0;

    assert_eq!(pull_as(&owner).unwrap().digest.to_string(), files::digest(&owner.path("state")));
    for user in [key("pull-neighbour --on pull/web"), key("pull-watcher --may watch,save,claim,rm,monitor,join")] {
        let refusal = pull_as(&user).unwrap_err();
        assert_key_refused(&refusal, &lacks(Right::Load));
        assert!(!refusal.message.contains("webshop"), "{refusal}");
        assert_key_refused(&back_up_as(&user).unwrap_err(), &lacks(Right::Operate));
    }
    assert_eq!(back_up_as(&key("pull-operator --may operate")), Ok(()));
}

#[test]
fn ls_and_watch_show_only_covered_names() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1").endpoint;
    let saver = User::issued(operate(&cluster, "key new list-saver"));
    let web = User::issued(operate(&cluster, "key new list-web --on list/web"));
    for name in ["list/webshop", "list/web/first", "list/db", "list/web/last"] {
        saver.run(&n1, &format!("save {name} state")).expect(0);
    }
    let covered = BTreeSet::from(["list/web/first", "list/web/last"].map(str::to_owned));
    for prefix in ["", " list/", " list/web"] {
        let listed = web.run(&n1, &format!("ls{prefix}")).expect(0).json();
        let names = listed["segments"].as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap().to_owned());
        assert_eq!(names.collect::<BTreeSet<_>>(), covered);

        let watcher = Follower::start(web.command(&n1, &format!("watch{prefix} --from 1")));
        let mut watched = BTreeSet::new();
        while !watched.contains("list/web/last") {
            watched.insert(watcher.next()["name"].as_str().unwrap().to_owned());
        }
        assert_eq!(watched, covered);
    }
}

#[test]
fn apps_shows_only_covered_names() {
    let cluster = CLUSTER.get();
    let spool = cluster.node("n2").dir.join("spool");
    let _agents =
        ["apps/web", "apps/webshop"].map(|name| StatusFile::create(&spool, &name.parse().unwrap()).unwrap());
    until("the operator sees both", || operate(&cluster, "apps apps/").json()["apps"].get(1).map(drop));
    let web = User::issued(operate(&cluster, "key new apps-web --on apps/web"));
    let listed = web.run(&cluster.node("n1").endpoint, "apps").expect(0).text();
    assert!(listed.contains("apps/web") && !listed.contains("webshop"), "{listed}");
}

#[test]
fn monitor_key_sees_no_names_in_health_and_repairs() {
    const NAME: &str = "payroll";
    let n1 = Machine::new("n1", &[("repair.after", "1s")]).found();
    let monitor = User::issued(n1.cairn("key new eyes --may monitor"));
    n1.cairn(&format!("save {NAME} cairnd.toml --replicas 1 --ack local")).expect(0);
    for line in ["cluster health", "cluster repairs"] {
        until("the operator sees the name", || n1.cairn(line).text().contains(NAME).then_some(()));
    }
    let health = monitor.run(&n1.rpc, "cluster health").expect(1).text();
    assert!(health.contains("under-replicated: 1 in all") && !health.contains(NAME), "{health}");
    let repairs = monitor.run(&n1.rpc, "cluster repairs").expect(0).json();
    assert!(repairs["versions_lacking"] == 1 && !repairs.to_string().contains(NAME), "{repairs}");
}

#[test]
fn two_keys_with_the_same_request_id_do_not_collide() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1").endpoint;
    let users = ["left", "right"].map(|name| User::issued(operate(&cluster, &format!("key new {name} --on ids"))));
    // The second round consists of retries.
    for _ in 0..2 {
        for (user, version) in users.iter().zip(1..) {
            let saved = user.run(&n1, "save ids/state state --request-id nightly").expect(0).json();
            assert_eq!(saved["version"], version, "{saved}");
            assert_eq!(saved["digest"], files::digest(&user.path("state")), "{saved}");
        }
    }
}

#[test]
fn socket_and_application_key_serve_applications_but_never_operators() {
    let cluster = CLUSTER.get();
    let n1 = cluster.node("n1");
    let socket = format!("unix:{}", n1.dir.join("cairnd.sock").display());
    let [operator, application] =
        ["operator.key", "application.key"].map(|file| User::with_copy_of(&n1.dir.join(file)));
    let keyless = User::keyless();
    for (user, endpoint) in [(&keyless, &socket), (&operator, &socket), (&application, &n1.endpoint)] {
        user.run(endpoint, "save local/state state").expect(0);
        user.assert_loads(endpoint, "local/state", &user.path("state"));
        for line in OPERATING {
            assert_denied(&user.run(endpoint, line), "a local application lacks the right");
        }
    }
    // A backup travels over the data port.
    assert_denied(&keyless.run(&socket, "meta backup other"), NO_KEY);
    assert_denied(&application.run(&socket, "meta backup other"), &lacks(Right::Operate));
}

#[test]
fn key_for_some_names_lists_the_nodes() {
    let cluster = CLUSTER.get();
    let user = User::issued(operate(&cluster, "key new lister --on lister"));
    let listed = user.run(&cluster.node("n1").endpoint, "node ls").expect(0).json();
    assert_eq!(listed["nodes"].as_array().unwrap().len(), 3);
}
