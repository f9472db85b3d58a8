//! Under `--sync`, each program keeps every record that it has acknowledged, while its machine is lost again and again.
//!
//! By default the test is short. `.ci/long losses` runs it in full, and `docs/testing.md` lists its variables. The test
//! starts itself once for each program, in private namespaces that take all processes, mounts and networks with them.

#![allow(clippy::print_stdout, reason = "the test prints its progress and a table")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, thread};

use cairn_client_protocol::key::local::RUNTIME_VARIABLE;
use cairn_tests::agent::{Agent, is_gone};
use cairn_tests::chance::Chance;
use cairn_tests::released::{Release, V0_3_0, V0_4_0};
use cairn_tests::wait::until;
use cairn_tests::{bins, mounts};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::room::Room;
use super::{APPENDED_LOG, Etcd, MEMORY_MAP, Postgres, Program, Prometheus, Redis, SQLITE, Writer};

/// The slowest programs come first.
const PROGRAMS: [(&str, &dyn Program); 7] = [
    ("postgres", &Postgres),
    ("etcd", &Etcd),
    ("prometheus", &Prometheus),
    ("sqlite", &SQLITE),
    ("redis", &Redis::AppendOnly),
    ("map", &MEMORY_MAP),
    ("log", &APPENDED_LOG),
];

/// The losses that each program meets in turn, and whether the machine returns before a standby takes over.
const LOSSES: [(Loss, bool); 7] = [
    (Loss::Kill, false),
    (Loss::PowerCut, false),
    (Loss::Partition, false),
    (Loss::Blackout, false),
    (Loss::PowerCut, true),
    (Loss::Kill, true),
    (Loss::Partition, false),
];

/// The variable with the number of losses of all programs together.
const LOSSES_VARIABLE: &str = "CAIRN_TEST_LOSSES";
/// The variable with names from [`PROGRAMS`], separated by commas.
const PROGRAMS_VARIABLE: &str = "CAIRN_TEST_PROGRAMS";
/// The variable that overrides [`FLAGS`].
const FLAGS_VARIABLE: &str = "CAIRN_TEST_FLAGS";
/// The variable that overrides [`JOBS`].
const JOBS_VARIABLE: &str = "CAIRN_TEST_JOBS";
/// The variable that passes its directory to the process inside the namespaces.
const ROOT_VARIABLE: &str = "CAIRN_TEST_ROOT";

const FLAGS: &str = "--sync --lease 2s";
/// The run without [`LOSSES_VARIABLE`]. It keeps the default lease, because other tests run beside it.
const SHORT_PROGRAMS: &str = "postgres,sqlite";
const SHORT_LOSSES: usize = 6;
const SHORT_FLAGS: &str = "--sync";
/// Number of programs that run side by side.
const JOBS: usize = 4;
/// Delay after each record.
const DELAY: Duration = Duration::from_millis(25);
/// Number of records that a program acknowledges between the return of a machine and the next loss.
const RECORDS: u64 = 5;
/// Longest random delay between these records and the loss.
const JITTER_MS: u64 = 500;
/// Interval between the checks of a program that is starting. Each check may start several processes.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The file in which the process inside the namespaces leaves its [`Tally`].
const TALLY_FILE: &str = "tally.json";

#[derive(Clone, Copy, Debug)]
enum Loss {
    Kill,
    PowerCut,
    Partition,
    /// All machines lose power, and return.
    Blackout,
}

/// The results of one program.
#[derive(Default, Deserialize, Serialize)]
struct Tally {
    /// Number of each kind of [`Loss`].
    losses: [u64; 4],
    /// Losses after which the same machine continued.
    returns: u64,
    /// Losses after which an agent of an earlier release took over from one of this build.
    by_old: u64,
    /// Leases that expired without a fault, as on a busy host. The records are checked after these too.
    expiries: u64,
    acknowledged: u64,
    missing: u64,
}

#[test]
fn no_acknowledged_record_is_lost_with_a_machine() {
    let requested = env::var(LOSSES_VARIABLE).ok().map(|text| text.parse().expect(LOSSES_VARIABLE));
    let is_short = requested.is_none();
    let losses = requested.unwrap_or(SHORT_LOSSES);
    let flags = env::var(FLAGS_VARIABLE).unwrap_or_else(|_| if is_short { SHORT_FLAGS } else { FLAGS }.into());
    let names = env::var(PROGRAMS_VARIABLE).ok().or_else(|| is_short.then(|| SHORT_PROGRAMS.into()));
    let named = |name: &str| *PROGRAMS.iter().find(|(known, _)| *known == name).expect(PROGRAMS_VARIABLE);
    let chosen = names.map_or(PROGRAMS.to_vec(), |names| names.split(',').map(named).collect());
    if let Some(root) = env::var_os(ROOT_VARIABLE) {
        return lose_machines(Path::new(&root), chosen[0], losses, &flags);
    }
    if !(mounts::can_use_fuse() && chosen.iter().all(|(_, program)| program.is_installed())) {
        return assert!(is_short, "this machine cannot run the requested losses");
    }

    let test = thread::current().name().unwrap().to_owned();
    let pending = Mutex::new(chosen.iter());
    let next = || pending.lock().unwrap().next();
    let results = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..env::var(JOBS_VARIABLE).map_or(JOBS, |text| text.parse().expect(JOBS_VARIABLE)) {
            scope.spawn(|| {
                while let Some((name, _)) = next() {
                    let result = run_apart(&test, name, losses.div_ceil(chosen.len()), &flags);
                    results.lock().unwrap().push((name, result));
                }
            });
        }
    });

    println!(
        "| Program | Kills | Power cuts | Partitions | Blackouts | Returns | By an old agent | Expiries | Acknowledged | Missing | Passed |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|");
    let results = results.into_inner().unwrap();
    for (name, (tally, has_passed)) in &results {
        let Tally { losses: [kills, cuts, partitions, blackouts], returns, by_old, expiries, acknowledged, missing } =
            tally;
        let cells = [kills, cuts, partitions, blackouts, returns, by_old, expiries, acknowledged, missing]
            .map(u64::to_string);
        println!("| {name} | {} | {has_passed} |", cells.join(" | "));
    }
    assert_eq!(results.iter().filter(|(_, (_, has_passed))| *has_passed).count(), chosen.len());
}

/// Gives the private mount namespace a `/dev/fuse` for all users. On a host without udev, only root may open that device.
const OWN_FUSE_DEVICE: &str = r#"if [ "$(stat -c %a /dev/fuse)" != 666 ]; then
    mkdir dev; mount -t tmpfs dev dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse
fi"#;

/// Runs `test` for one program in private namespaces. Also returns whether it has passed.
fn run_apart(test: &str, name: &str, losses: usize, flags: &str) -> (Tally, bool) {
    let root = tempfile::tempdir().unwrap();
    fs::set_permissions(&root, Permissions::from_mode(0o755)).unwrap();
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]);
    // The shell reaps orphans. PostgreSQL would take a zombie for a running server.
    command
        .args(["sh", "-ec", &format!(r#"{OWN_FUSE_DEVICE}; "$@" >&2; exit"#), "sh"])
        .arg(env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture", "--quiet"]).current_dir(&root);
    command.env(ROOT_VARIABLE, root.path()).env(RUNTIME_VARIABLE, root.path().join("run"));
    command.env(PROGRAMS_VARIABLE, name).env(LOSSES_VARIABLE, losses.to_string()).env(FLAGS_VARIABLE, flags);
    let has_passed = command.env(bins::FOLDER_VARIABLE, bins::folder()).status().unwrap().success();
    let tally = fs::read(root.path().join(TALLY_FILE)).ok().map(|json| serde_json::from_slice(&json).unwrap());
    let has_passed = has_passed && tally.is_some();
    if !has_passed {
        println!("{name}: the disks and the nodes' logs are kept in {}", root.keep().display());
    }
    (tally.unwrap_or_default(), has_passed)
}

/// Returns the release of one machine's agent: the last one, or for one program the last without commit logs.
fn old_release_for(program: &str) -> Release {
    if program == "map" { V0_3_0 } else { V0_4_0 }
}

fn lose_machines(root: &Path, (name, program): (&str, &dyn Program), losses: usize, flags: &str) {
    // Another user may be unable to reach the released program.
    let is_mixed = losses >= LOSSES.len() && program.user().is_none();
    let mut room =
        Room::start(root, program, flags, is_mixed.then(|| old_release_for(name).program("cairn")).flatten());
    let mut owner = Owner::find(&room, program);
    let mut tally = Tally::default();
    let mut chance = Chance::new(1);
    let mut has_old_run = false;
    for (loss, returns) in LOSSES.into_iter().cycle().take(losses) {
        let begun = Instant::now();
        room.restore();
        while !owner.keeps_writing(Duration::from_millis(chance.below(JITTER_MS))) {
            tally.expiries += 1;
            assert!(tally.expiries <= losses as u64, "the lease keeps expiring: raise it in {FLAGS_VARIABLE}");
            owner = owner.successor(&room, program, &mut tally);
        }
        let lost = owner.start.machine;
        has_old_run |= room.old_cairn_on(lost).is_some();
        if matches!(loss, Loss::Kill) && !returns {
            room.favour_old_agent(lost);
        }
        match loss {
            Loss::Kill => room.kill(lost),
            Loss::PowerCut => room.cut_power(lost),
            Loss::Partition => room.isolate(lost),
            Loss::Blackout => {
                room.cut_all_power();
                owner.writer.end();
                room.restore();
            }
        }
        if returns {
            room.signal_agents(Signal::STOP);
            owner.writer.end();
            room.restore();
        }
        owner = owner.successor(&room, program, &mut tally);
        room.signal_agents(Signal::CONT);

        tally.losses[loss as usize] += 1;
        tally.returns += u64::from(owner.start.machine == lost);
        tally.by_old += u64::from(owner.start.machine != lost && room.old_cairn_on(owner.start.machine).is_some());
        fs::write(root.join(TALLY_FILE), serde_json::to_vec(&tally).unwrap()).unwrap();
        let step = format!("{loss:?} of n{}, then n{}", lost + 1, owner.start.machine + 1);
        println!("{name}: {step}: {} of {} missing ({:.1?})", tally.missing, tally.acknowledged, begun.elapsed());
    }
    assert_eq!(tally.missing, 0, "{name} has lost acknowledged records");
    let has_old_agent = (0..room.agents.len()).any(|machine| room.old_cairn_on(machine).is_some());
    assert!(has_old_run || tally.by_old > 0 || !has_old_agent, "the old agent has never run {name}");
}

/// One start of the program.
#[derive(PartialEq)]
struct Start {
    machine: usize,
    /// The agent's report of the start.
    event: serde_json::Value,
}

impl Start {
    /// Returns a start whose program still runs. Asserts that no agent has exited and no program has crashed.
    fn current(room: &Room<'_>) -> Option<Self> {
        let of = |machine, agent: &Agent| {
            let events = agent.all();
            let mut restarts = events.iter().filter(|line| line["event"] == "restarting");
            let has_crashed = restarts.any(|line| !line.to_string().contains("the lease was renewed after all"));
            assert!(!has_crashed && !is_gone(agent.pid()), "agent {} has failed", agent.pid().as_raw_pid());
            let changes = ["started", "ended", "restarting", "lost"];
            let event = events.into_iter().rfind(|line| changes.iter().any(|change| line["event"] == *change))?;
            (event["event"] == "started").then_some(Self { machine, event })
        };
        let starts = room.agents.iter().enumerate().filter_map(|(machine, agent)| of(machine, agent.as_ref()?));
        starts.max_by_key(|start| start.event["epoch"].as_u64())
    }

    fn until_ended(&self, room: &Room<'_>) {
        until("the program whose client has failed ends", || {
            (Self::current(room).as_ref() != Some(self)).then_some(())
        });
    }
}

/// A program that has passed its check, and is being written to.
struct Owner {
    start: Start,
    /// Number of records at the start.
    found: u64,
    writer: Writer,
}

impl Owner {
    /// Waits until the program runs on any machine, checks its data, and starts to write.
    fn find(room: &Room<'_>, program: &dyn Program) -> Self {
        until("the program replies", || {
            thread::sleep(CHECK_INTERVAL);
            let start = Start::current(room)?;
            let machine = &room.machines[start.machine];
            let connect = || program.check(machine).map(|found| (found, program.connect(machine)));
            // A check may fail only because the lease has expired meanwhile. The next owner is then checked.
            let (found, client) =
                catch_unwind(AssertUnwindSafe(connect)).map_err(|_| start.until_ended(room)).ok()??;
            Some(Self { start, found, writer: Writer::start(client, found, DELAY) })
        })
    }

    /// Waits for [`RECORDS`] acknowledgements and then for `delay`. Returns false if a write has failed.
    fn keeps_writing(&self, delay: Duration) -> bool {
        let wanted = self.writer.acknowledged() + RECORDS;
        let is_done = || self.writer.acknowledged() >= wanted || !self.writer.is_running();
        until("more records are acknowledged", || is_done().then_some(()));
        thread::sleep(delay);
        self.writer.is_running()
    }

    /// Writes until this program ends, and compares its acknowledgements with the records of the next owner.
    fn successor(self, room: &Room<'_>, program: &dyn Program, tally: &mut Tally) -> Self {
        let acknowledged = self.writer.end();
        self.start.until_ended(room);
        let next = Self::find(room, program);
        // The last record may have been stored without an acknowledgement.
        assert!(next.found <= acknowledged + 1, "{} of {acknowledged} records", next.found);
        tally.acknowledged += acknowledged - self.found;
        tally.missing += acknowledged.saturating_sub(next.found);
        next
    }
}
