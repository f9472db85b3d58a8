//! The status page in a real browser, and the JSON under it.

use std::time::Duration;

use cairn_client_protocol::status_file::{AgentStatus, Evidence, StatusFile};
use cairn_store::time::WallTime;
use cairn_tests::browser::Browser;
use cairn_tests::lines::{cairn, save};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Shared, http, prepared};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new(3, 0);

#[track_caller]
fn get(cluster: &Cluster, node: &str, path: &str) -> (u16, Value) {
    let (status, body) = http::get(&cluster.node(node).http, path).unwrap();
    (status, serde_json::from_str(&body).unwrap_or_else(|_| panic!("{path}: {status} {body}")))
}

#[test]
fn page_shows_applications_killed_nodes_and_markup_as_text() {
    // Names of segments and nodes cannot contain markup, but a zone and the error of an agent can.
    const MARKUP: &str = "<img src=x onerror=window.ran=1>";
    let cluster = prepared::start(3, 0, &[("n3", "node.zone", MARKUP), ("n2", "limits.down_after", "5s")]);
    save(&cluster, "shop/orders", "state");
    let Some(mut page) = Browser::open(&format!("http://{}/", cluster.node("n2").http)) else { return };
    let desktop = json!({"width": 1280, "height": 800, "deviceScaleFactor": 1, "mobile": false});
    page.call("Emulation.setDeviceMetricsOverride", &desktop);
    page.until_shown("verdict", "All is well");
    page.until_shown("cluster", "3 nodes · 1 name");
    page.until_shown("segments", "shop/orders\tn1\tcomplete");
    page.until_shown("repairs", "Nothing to repair");
    page.until_shown("events", "shop/orders was saved on n1 as version 1.");
    page.until_shown("nodes", MARKUP);

    let name = "shop/cart".parse().unwrap();
    for state in ["a", "bb", "ccc"] {
        save(&cluster, "shop/cart", state);
    }
    let mut agent = StatusFile::create(&cluster.node("n1").dir.join("spool"), &name).unwrap();
    let idle = AgentStatus::new(name, Some(Duration::from_secs(1)));
    let evidence = Evidence { moved_aside: Some(MARKUP.into()), ..Evidence::default() };
    agent.write(&AgentStatus { evidence, ..idle.clone() }).unwrap();
    page.until_shown("verdict", "Healthy, with warnings");
    page.until_shown("reasons", "were moved aside");
    assert!(page.until_shown("apps", "files moved aside").contains("unknown\tunknown"));
    agent.write(&AgentStatus { unsaved_since: Some(WallTime(0)), reason: Some(MARKUP.into()), ..idle }).unwrap();
    page.until_shown("apps", "not saved");
    page.until_shown("reasons", MARKUP);
    page.until_shown("events", "shop/cart was saved 3 times on n1, up to version 3.");
    page.evaluate("document.querySelector('#apps a').click()");
    page.until_shown("name", MARKUP);
    page.until_shown("saves", "3 saves");
    page.until_shown("versions", "3 B\tn");
    assert_eq!(page.evaluate("[document.images.length, window.ran ?? null]"), json!([0, null]));

    page.evaluate("document.getElementById('search').focus()");
    page.call("Input.insertText", &json!({"text": "order"}));
    assert!(!page.until_shown("segments", "shop/orders").contains("cart"));
    page.evaluate("document.querySelector('nav a').click()");

    cluster.kill("n1");
    page.until_shown("verdict", "Needs attention");
    page.until_shown("reasons", "n1");
    page.until_shown("nodes", "n1\tdown");
    page.until_shown("segments", "shop/orders\tn1\tlacking");
    page.until_shown("repairs", "shop/orders\t1\t2 of 3");
    page.until_shown("events", "Node n1 went down.");
    let phone = json!({"width": 360, "height": 640, "deviceScaleFactor": 1, "mobile": false});
    page.call("Emulation.setDeviceMetricsOverride", &phone);
    assert_eq!(page.evaluate("innerWidth == 360 && document.documentElement.scrollWidth <= 360"), true);

    cluster.kill("n3");
    page.until_shown("notice", "the last state that n2 knew");
    page.until_shown("reasons", "no leader with a quorum");
    assert!(!page.until_shown("main", "shop/orders").contains("quorum"));

    cluster.kill("n2");
    page.until_shown("reasons", "this node does not answer");
}

#[test]
fn routes_return_the_documents_of_the_commands() {
    let cluster = prepared::start_open(3, 0);
    save(&cluster, "same/a --label note=<b>", "short");
    save(&cluster, "same/b", "longer");
    let pairs = [
        ("/v1/apps", "apps"),
        ("/v1/cluster", "cluster status"),
        ("/v1/segments?prefix=same/&order=size&limit=1", "ls same/ --order size --limit 1"),
        ("/v1/segments?lacking=true", "ls --lacking"),
        ("/v1/segments/same/a", "show same/a"),
        ("/v1/repairs", "cluster repairs"),
    ];
    for (path, line) in pairs {
        // The cluster may change between the two.
        let agreed = until(&format!("{path} equals {line}"), || {
            Some(cairn(&cluster, "n2", line).expect(0).json())
                .filter(|printed| get(&cluster, "n2", path).1 == *printed)
        });
        assert_eq!(agreed["schema_version"], 1);
    }
    assert_eq!(get(&cluster, "n2", "/v1/nodes").1["nodes"][2]["name"], "n3");
    let events = get(&cluster, "n2", "/v1/events?last=1").1["events"].take();
    assert_eq!((events.as_array().unwrap().len(), &events[0]["name"]), (1, &json!("same/b")));
}

#[test]
fn closed_cluster_shows_no_digests_and_labels() {
    let cluster = CLUSTER.get();
    save(&cluster, "private --label customer=hidden", "1234");
    let digest = cluster.show("n1", "private")["versions"][0]["digest"].take();
    for path in ["/v1/segments", "/v1/segments/private", "/page.json?name=private"] {
        let text = get(&cluster, "n1", path).1.to_string();
        assert!(
            text.contains("private") && !text.contains("hidden") && !text.contains(digest.as_str().unwrap()),
            "{text}"
        );
    }
}

#[test]
fn bad_requests_get_an_error_document() {
    let cluster = CLUSTER.get();
    let cases = [
        ("/v1/segments/missing", 404, "not_found"),
        ("/v1/segments/%3Cscript%3E", 400, "invalid"),
        ("/v1/segments?order=colour", 400, "invalid"),
        ("/v1/segments?limit=1001", 400, "invalid"),
        ("/v1/segments?prefx=a", 400, "invalid"),
        ("/v1/apps?after=%3Cb%3E", 400, "invalid"),
        ("/page.json?name=%3Cb%3E", 400, "invalid"),
        ("/v1/events?last=-1", 400, "invalid"),
    ];
    for (path, status, code) in cases {
        let (is, document) = get(&cluster, "n1", path);
        assert_eq!((is, &document["error"]["code"]), (status, &json!(code)), "{path}");
    }
}

#[test]
fn foreign_host_is_refused() {
    let cluster = CLUSTER.get();
    let address = cluster.node("n1").http;
    let status = |path: &str, host: &str| {
        http::request(&address, &format!("GET {path}"), &[&format!("Host: {host}")]).unwrap().0
    };
    for path in ["/", "/page.json", "/v1/apps", "/v1/nodes", "/v1/segments", "/v1/events"] {
        for host in ["localhost:7422", "N1", "[::1]:80", "192.0.2.1"] {
            assert_eq!(status(path, host), 200, "{host}{path}");
        }
        for host in ["other.example", "n1.other.example", "127.0.0.1.other.example", ""] {
            assert_eq!(status(path, host), 403, "{host}{path}");
        }
    }
    // Probes and Prometheus use whatever name their service discovery gives them.
    assert_eq!(status("/metrics", "other.example"), 200);
}

#[test]
fn all_reports_agree_about_a_lost_owner() {
    let settings: Vec<_> = ["n1", "n2", "n3", "n4"].map(|node| (node, "limits.down_after", "2s")).into();
    let cluster = prepared::start(4, 0, &settings);
    save(&cluster, "app", "state");
    cluster.kill("n1");
    cluster.until_state("n2", "n1", "down");
    let json = |line: &str| cairn(&cluster, "n2", line).json();
    let (shown, repairs) = until("only the owner is down", || {
        Some((json("show app"), json("cluster repairs")))
            .filter(|(shown, repairs)| shown["copies_live"] == 2 && repairs["repairs"][0]["live"] == 2)
    });
    let repair = &repairs["repairs"][0];
    assert_eq!((&shown["under_replicated"], &shown["copies_wanted"]), (&json!(true), &json!(3)), "{shown}");
    assert_eq!(
        (&repair["state"], &repair["wanted"], &repairs["deferred"]),
        (&json!("planned"), &json!(3), &json!(true))
    );
    for text in [&repair["why"], &shown["waiting_for"], &json("cluster health")["reasons"]].map(Value::to_string) {
        assert!(text.contains("n1") && text.contains("repair.after"), "{text}");
    }
    assert_eq!((&repairs["versions_lacking"], &json("cluster status")["under_replicated"]), (&json!(1), &json!(1)));
    assert_eq!(json("ls --lacking")["segments"][0]["name"], "app");
    assert_eq!(cairn_tests::probe::sample(&cluster, "n2", "cairn_repairs{state=\"planned\"}"), 1.0);
}
