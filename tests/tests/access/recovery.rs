//! The clients' key files keep working after the loss of a cluster.

use cairn_tests::wait::until;

use super::machine::Machine;
use super::user::User;
use super::{NO_KEY, UNKNOWN_KEY, assert_denied};

#[test]
fn recovered_cluster_keeps_the_keys_and_adopts_a_former_member_without_an_invitation() {
    let mut n1 = Machine::new("n1", &[]).found();
    let mut n2 = Machine::new("n2", &[]).join(&n1.invite());
    let web = User::issued(n1.cairn("key new web --on app/web"));
    let removed = User::issued(n1.cairn("key new removed"));
    n1.cairn("key rm removed").expect(0);
    web.run(&n1.rpc, "save app/web/state state --replicas 1").expect(0);
    n2.kill();
    n1.kill();

    let recovered = n1.cairnd("recover --yes").expect(0).json();
    n1.start();
    assert_denied(&User::keyless().run(&n1.rpc, "ls"), NO_KEY);
    std::fs::copy(recovered["backup"].as_str().unwrap(), n1.path("metadata")).unwrap();
    n1.cairn("meta restore metadata --yes").expect(0);
    let join = format!("join --seed {} --adopt", n1.rpc);
    assert_denied(&Machine::new("stranger", &[]).cairnd(&join), NO_KEY);
    n2.cairnd(&join).expect(0);
    n2.start();
    until("both nodes have the cluster's key, and the copies are adopted", || {
        let status = n1.cairn("access status").expect(0).json();
        let has_key = status["nodes"].as_array().unwrap().iter().all(|node| node["has_cluster_key"] == true);
        (has_key && n1.cairn("cluster recovery").expect(0).json()["versions_missing"] == 0).then_some(())
    });

    for machine in [&n1, &n2] {
        web.assert_loads(&machine.rpc, "app/web/state", &web.path("state"));
        assert_denied(&web.run(&machine.rpc, "show app/db"), "the key web lacks the right");
        assert_denied(&removed.run(&machine.rpc, "ls"), UNKNOWN_KEY);
        assert_denied(&User::keyless().run(&machine.rpc, "ls"), NO_KEY);
    }
}

#[test]
fn member_of_a_closed_cluster_does_not_offer_its_copies_to_a_seed_without_a_key() {
    let mut member = Machine::new("n1", &[]).found();
    member.kill();
    let stranger = Machine::new("n2", &[("listen.insecure", "true")]).found();
    assert_denied(&member.cairnd(&format!("join --seed {} --adopt", stranger.rpc)), "this machine has no key for it");
}

#[test]
fn backup_of_a_closed_cluster_is_not_restored_into_an_open_one() {
    let closed = Machine::new("n1", &[]).found();
    closed.cairn("meta backup metadata").expect(0);
    let open = Machine::new("n1", &[("listen.insecure", "true")]).found();
    let refused = open.cairn(&format!("meta restore {} --yes", closed.path("metadata").display())).expect(2).error();
    assert!(refused["hint"].as_str().unwrap().contains("access close"), "{refused}");
}
