//! Third-party databases under `cairn run` fail over to another node with all saved data intact.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use cairn_tests::agent::{Agent, words};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, skipped};
use tempfile::TempDir;

/// Directory of the PostgreSQL programs in Debian's packages.
const POSTGRES: &str = "/usr/lib/postgresql";

/// Creates a temporary directory that the databases' system users can enter.
fn shared_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    dir
}

fn path_in(dir: &TempDir, node: &str, name: &str) -> PathBuf {
    let folder = dir.path().join(node);
    fs::create_dir_all(&folder).unwrap();
    folder.join(name)
}

/// Waits for two more saves, so that the second one started after this call.
fn until_saved_twice(agent: &Agent) {
    let before = agent.count("saved");
    until("two more versions are saved", || (agent.count("saved") >= before + 2).then_some(()));
}

#[test]
fn postgres_continues_with_every_row_that_was_saved() {
    let bin = fs::read_dir(POSTGRES).ok().and_then(|mut versions| Some(versions.next()?.ok()?.path().join("bin")));
    let Some(bin) = bin.filter(|bin| bin.join("postgres").exists()) else {
        skipped("PostgreSQL needs the package postgresql");
        return;
    };
    let cluster = Cluster::start(3, 1);
    let dir = shared_dir();
    // PostgreSQL refuses to run as root.
    let own = r#"if [ "$(id -u)" = 0 ]; then chown -R postgres "$CAIRN_STATE" "$DIR"
        set -- setpriv --reuid postgres --regid postgres --init-groups "$@"; fi"#;
    let start = |node: &str, more: &[&str]| {
        let state = path_in(&dir, node, "data/");
        let script = format!(
            r#"export DIR="$(dirname "$CAIRN_STATE")"; set -- "{0}/postgres"; {own}
               exec "$@" -D "$CAIRN_STATE" -c listen_addresses= -c unix_socket_directories="$DIR""#,
            bin.display()
        );
        let sockets = state.parent().unwrap().display().to_string();
        let snapshot = format!(
            r#""{}/pg_basebackup" -h "{sockets}" -U postgres -X fetch -c fast -D "$CAIRN_SNAPSHOT""#,
            bin.display()
        );
        let all =
            [&["--every", "500ms", "--lease", "4s", "--grace", "30s", "--snapshot", &snapshot][..], more].concat();
        Agent::start(cluster.command(node, words("db/main", &state, &all, &script)))
    };
    let first = path_in(&dir, "n1", "data");
    let init = format!(
        r#"export CAIRN_STATE="{0}" DIR="{1}"; mkdir "$CAIRN_STATE"; set -- "{2}/initdb"; {own}
           "$@" -D "$CAIRN_STATE" -U postgres -A trust > /dev/null"#,
        first.display(),
        dir.path().join("n1").display(),
        bin.display()
    );
    Run::of(Command::new("sh").args(["-c", &init])).expect(0);

    let ask = |node: &str, query: &str| {
        let mut psql = Command::new("psql");
        psql.arg("-h").arg(dir.path().join(node)).args(["-U", "postgres", "-qtA", "-c", query]);
        Run::of(&mut psql)
    };
    let until_ready = |node: &str| until("the server replies", || (ask(node, "select 1").code == 0).then_some(()));
    let mut one = start("n1", &[]);
    until_ready("n1");
    ask("n1", "create table rows(n int primary key)").expect(0);
    let mut two = start("n2", &["--standby"]);
    two.until("standing_by");
    let mut written = 0;
    let mut write = |count: u32| {
        for _ in 0..count {
            written += 1;
            ask("n1", &format!("insert into rows values ({written})")).expect(0);
        }
        written
    };
    write(50);
    until_saved_twice(&one);
    let saved = write(10) - 10;
    cluster.kill("n1");
    one.kill();

    two.until("started");
    until_ready("n2");
    let rows = ask("n2", "select count(*), max(n) from rows").expect(0).text();
    let (count, last) = rows.trim().split_once('|').unwrap();
    assert_eq!(count, last, "a row is missing");
    assert!(count.parse::<u32>().unwrap() >= saved, "{saved} rows were saved, but only {count} remain");
}

#[test]
fn redis_continues_with_every_key_that_was_saved() {
    if Command::new("redis-server").arg("--version").output().is_err() {
        skipped("Redis needs the package redis-server");
        return;
    }
    let cluster = Cluster::start(3, 1);
    let dir = shared_dir();
    let socket = |node: &str| path_in(&dir, node, "socket");
    let start = |node: &str, more: &[&str]| {
        let state = path_in(&dir, node, "dump.rdb");
        let script = format!(
            r#"exec redis-server --port 0 --unixsocket "{}" --dir "$(dirname "$CAIRN_STATE")" --dbfilename dump.rdb --save """#,
            socket(node).display()
        );
        let snapshot = format!(r#"redis-cli -s "{}" --rdb "$CAIRN_SNAPSHOT""#, socket(node).display());
        let all = [&["--every", "300ms", "--lease", "4s", "--snapshot", &snapshot][..], more].concat();
        Agent::start(cluster.command(node, words("cache/main", &state, &all, &script)))
    };
    let ask = |node: &str, words: &[&str]| {
        Run::of(Command::new("redis-cli").arg("-s").arg(socket(node)).args(words)).text().trim().to_owned()
    };
    let until_ready = |node: &str| until("the server replies", || (ask(node, &["ping"]) == "PONG").then_some(()));
    let mut one = start("n1", &[]);
    until_ready("n1");
    let mut two = start("n2", &["--standby"]);
    two.until("standing_by");
    assert_eq!(ask("n1", &["set", "saved", "yes"]), "OK");
    until_saved_twice(&one);
    cluster.kill("n1");
    one.kill();
    two.until("started");
    until_ready("n2");
    assert_eq!(ask("n2", &["get", "saved"]), "yes");
}
