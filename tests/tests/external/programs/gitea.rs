//! Gitea as a service's user runs it: without the right to write `/var/lib`, on a disk of four times its state.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use cairn_tests::account::Account;
use cairn_tests::agent::Agent;
use cairn_tests::bucket::Bucket;
use cairn_tests::mounts::Mount;
use cairn_tests::peer::Peer;
use cairn_tests::wait::until;
use cairn_tests::{Run, files, http, ports};
use rustix::process::Signal;

const LOGIN: &str = "admin-of-test:password-of-test";
/// Number of attachments, which make up most of the state.
const ATTACHMENTS: u64 = 16;
/// Number of commits on the first machine. An attachment is replaced with each.
const COMMITS: u64 = 2 * ATTACHMENTS;

struct Server<'a> {
    bucket: &'a Bucket,
    account: Account,
    address: String,
    state: PathBuf,
    disk: Mount,
}

impl<'a> Server<'a> {
    /// Prepares a machine with an empty disk. Gitea writes its own path into its hooks, so all machines have the same.
    fn new(bucket: &'a Bucket, account: Account) -> Option<Self> {
        let disk = Mount::formatted(&bucket.folder("lib"), "mkfs.ext4", &["-m0"])?;
        let state = bucket.folder("lib/gitea");
        account.give(&state);
        Some(Self { bucket, account, address: format!("127.0.0.1:{}", ports::reserve(1).start), state, disk })
    }

    fn gitea(&self, line: &str) -> Command {
        let mut gitea = Command::new("env");
        gitea.arg(format!("HOME={}", self.state.display())).arg("USER=nobody").arg(self.bucket.dir().join("gitea"));
        gitea.arg("--work-path").arg(&self.state).args(line.split(' '));
        gitea
    }

    fn install(&self) {
        let settings = "[server]\nHTTP_ADDR = 127.0.0.1\nDISABLE_SSH = true\nOFFLINE_MODE = true\n\
                        [database]\nDB_TYPE = sqlite3\n[security]\nINSTALL_LOCK = true\n[log]\nMODE = file\n\
                        [cron.update_checker]\nENABLED = false\n";
        fs::write(self.bucket.folder("lib/gitea/custom/conf").join("app.ini"), settings).unwrap();
        self.account.give(&self.state);
        let (user, password) = LOGIN.split_once(':').unwrap();
        let create = format!("admin user create --username {user} --password {password} --email admin@example.org");
        for line in ["migrate", &format!("{create} --must-change-password=false")] {
            Run::of(&mut self.account.command(&self.gitea(line))).expect(0);
        }
    }

    fn start(&self) -> Agent {
        let line = "run gitea --state lib/gitea --exclude /log/ --to URL --every 500ms --lease 8s --";
        let gitea = self.gitea(&format!("web --port {}", self.address.rsplit(':').next().unwrap()));
        let mut run = self.bucket.command_as(self.account, line);
        run.arg(gitea.get_program()).args(gitea.get_args());
        let agent = Agent::start(run);
        until("Gitea serves", || http::get(&self.address, "/api/healthz").ok().filter(|(status, _)| *status == 200));
        agent
    }

    #[track_caller]
    fn post(&self, path: &str, json: &str) {
        let login = format!("Authorization: Basic {}", base64_simd::STANDARD.encode_to_string(LOGIN));
        let headers = [&login, "Content-Type: application/json", &format!("Content-Length: {}", json.len())];
        let reply =
            http::exchange(&self.address, &format!("POST /api/v1/{path}"), &headers, json.as_bytes()).unwrap();
        assert_eq!(reply.0, 201, "{}", reply.1);
    }

    fn commit(&self, number: u64) {
        let content = base64_simd::STANDARD.encode_to_string(number.to_string());
        self.post(&format!("repos/admin-of-test/notes/contents/{number}"), &format!(r#"{{"content":"{content}"}}"#));
    }

    fn has_commit(&self, number: u64) -> bool {
        let reply = http::get(&self.address, &format!("/admin-of-test/notes/raw/branch/main/{number}")).unwrap();
        reply == (200, number.to_string())
    }

    /// Stops an agent, and returns the newest version.
    fn newest_after(&self, agent: Agent) -> u64 {
        agent.signal(Signal::TERM);
        agent.end().expect(0);
        self.bucket.versions("gitea").pop().unwrap()["version"].as_u64().unwrap()
    }
}

#[test]
fn gitea_survives_a_loss_and_keeps_its_logs_through_a_rollback() {
    let (Some(_), Some(_)) = (Peer::command("gitea"), Peer::command("git")) else { return };
    let (bucket, Some(account)) = (Bucket::in_directory(), Account::named("nobody")) else { return };
    // The program may be in a directory that is closed to other users.
    Run::of(Command::new("sh").args(["-c", r#"install "$(command -v gitea)" ."#]).current_dir(bucket.dir()))
        .expect(0);
    let Some(first) = Server::new(&bucket, account) else { return };
    let attachment_bytes = first.disk.free() / 4 / ATTACHMENTS;
    let attach = |number: u64| {
        let folder = bucket.folder("lib/gitea/data/attachments");
        account.give(&files::random(&folder, &(number % ATTACHMENTS).to_string(), attachment_bytes, number));
    };
    (0..ATTACHMENTS).for_each(attach);
    first.install();
    let mut agent = first.start();
    first.post("user/repos", r#"{"name":"notes","auto_init":true}"#);
    for number in 0..COMMITS {
        attach(ATTACHMENTS + number);
        first.commit(number);
        agent.until("saved");
    }
    let reported = agent.all().iter().filter_map(|line| line["version"].as_u64()).max().unwrap();
    // The next version may be committed but not yet reported, and another one begun.
    while bucket.versions("gitea").pop().and_then(|newest| newest["version"].as_u64()) < Some(reported + 3) {
        attach(agent.count("saved") as u64);
        agent.until("saved");
    }
    agent.kill();
    until("Gitea is gone", || http::get(&first.address, "/").err());
    drop(first);

    let Some(next) = Server::new(&bucket, account) else { return };
    let agent = next.start();
    assert!((0..COMMITS).all(|number| next.has_commit(number)));
    let before = next.newest_after(agent);
    let agent = next.start();
    next.commit(COMMITS);
    next.newest_after(agent);
    let log = fs::read_to_string(next.state.join("log/gitea.log")).unwrap();
    Run::of(&mut bucket.command_as(account, &format!("rollback gitea --to URL --version {before}"))).expect(0);
    let agent = next.start();
    assert!(next.has_commit(COMMITS - 1) && !next.has_commit(COMMITS));
    next.newest_after(agent);
    assert!(fs::read_to_string(next.state.join("log/gitea.log")).unwrap().starts_with(&log));
    assert_eq!(files::names(&bucket.folder("lib")), ["gitea", "lost+found"]);
}
