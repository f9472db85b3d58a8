use std::fs::{self, File};
use std::os::unix::fs::symlink;

use rustix::fs::{CWD, Mode, mkfifoat};
use uuid::Uuid;

use super::*;
use crate::api::Code;

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn status(every: Option<u64>, unsaved_since: Option<u64>) -> AgentStatus {
    let every = every.map(Duration::from_secs);
    AgentStatus { unsaved_since: unsaved_since.map(WallTime), ..AgentStatus::new(name("a/b"), every) }
}

#[test]
fn a_state_is_overdue_after_three_intervals_and_thirty_seconds() {
    let second = 1000;
    let cases = [
        // Every, unsaved since, now, overdue.
        (Some(10), Some(second), 31 * second, false),
        (Some(10), Some(second), 31 * second + 1, true),
        (Some(1), Some(second), 30 * second, false),
        (Some(1), Some(second), 32 * second, true),
        (Some(60), Some(second), 181 * second, false),
        (Some(60), Some(second), 182 * second, true),
        (Some(u64::MAX), Some(0), u64::MAX, false),
        // An idle application, one that is saved on request only, and a clock that went backwards.
        (Some(1), None, u64::MAX, false),
        (None, Some(0), u64::MAX, false),
        (Some(1), Some(u64::MAX), 0, false),
    ];
    for (every, since, now, overdue) in cases {
        assert_eq!(status(every, since).is_overdue(WallTime(now)), overdue, "{every:?} {since:?} {now}");
    }
}

#[test]
fn every_error_code_is_counted() {
    let codes = [
        Code::Internal,
        Code::Invalid,
        Code::NotFound,
        Code::Conflict,
        Code::Unavailable,
        Code::Corrupt,
        Code::Durability,
        Code::Denied,
    ];
    let mut codes: Vec<_> = codes.iter().map(ToString::to_string).collect();
    codes.push("io".into());
    codes.sort();
    assert_eq!(codes, CODES);
}

#[test]
fn a_status_is_read_as_it_was_written() {
    let written = AgentStatus {
        failed_saves: [("unavailable".to_owned(), 1)].into(),
        reason: Some(format!("two\nlines {}", "\"é".repeat(REASON_BYTES_MAX))),
        activity: Some(Activity { stage: Stage::Running, health: Some(Check::Passing), ..Activity::default() }),
        ..status(Some(10), Some(3))
    };
    let bytes = written.encode().unwrap();
    assert_eq!(bytes.len(), FILE_BYTES);
    let read = AgentStatus::decode(&bytes).unwrap();
    let reason = read.reason.clone().unwrap();
    assert!(reason.starts_with("two lines \"é") && reason.len() <= REASON_BYTES_MAX, "{reason}");
    assert_eq!(read, AgentStatus { reason: Some(reason), ..written });
}

#[test]
fn the_largest_status_fits_and_its_paths_are_printable() {
    let text = Some(format!("\n{}", "\"".repeat(FILE_BYTES)));
    let time = WallTime(u64::MAX);
    let version = Version(u64::MAX);
    let written = AgentStatus {
        name: name(&"a".repeat(255)),
        saved_at: Some(time),
        failed_saves: CODES.map(|code| (code.to_owned(), u64::MAX)).into(),
        reason: text.clone(),
        activity: Some(Activity {
            written_at: time,
            epoch: Some(Epoch(u64::MAX)),
            started_at: Some(time),
            pause_ms: Some(u64::MAX),
            received: Some(version),
            takeover: Some(Takeover {
                cause: crate::api::apps::TakeoverCause::Release,
                length_ms: u64::MAX,
                lost_ms: Some(u64::MAX),
                unproven: Some(crate::api::apps::Unproven::RestartedKeepers),
            }),
            starts: Some(Starts { takeovers: u64::MAX, restarts: u64::MAX }),
            ..Activity::default()
        }),
        evidence: Evidence {
            proof: Some((version, time)),
            bypass: text.clone(),
            moved_aside: text.clone(),
            rarely_syncs: false,
            verification: Some(Verification { order: Some(cairn_store::id::RequestId(Uuid::max())), is_done: false }),
            unsaved_volume: text.clone(),
            disruption: text.clone().map(|text| Disruption::new(crate::api::apps::DisruptionKind::NotReady, text)),
            readiness: Some(Readiness {
                obstacle: text.clone(),
                release: text.clone(),
                track_record: crate::api::apps::TrackRecord {
                    served_in: Some(Epoch(u64::MAX)),
                    gave_up_in: Some(Epoch(u64::MAX)),
                },
            }),
            path_problem: text.map(|path| (PathProblem::OtherCluster, path)),
        },
        setup: Setup {
            addresses: vec![[255_u8; 16].into(); ADDRESSES_MAX],
            checksum: Some(u32::MAX),
            notifies: true,
            ..Setup::default()
        },
        ..status(Some(u64::MAX), Some(u64::MAX))
    };
    let read = AgentStatus::decode(&written.encode().unwrap()).unwrap();
    assert_eq!(read.evidence.bypass, Some(format!(" {}", "\"".repeat(SHORT_TEXT_BYTES - 1))));
}

/// Returns a status file with this JSON and a valid checksum.
fn file_of(json: &str) -> Vec<u8> {
    let mut bytes = format!("{MAGIC} {VERSION} {:08x}\n{json}\n", crc32c::crc32c(json.as_bytes())).into_bytes();
    bytes.resize(FILE_BYTES, b' ');
    bytes
}

#[test]
fn an_invalid_status_is_refused() {
    let good = file_of(r#"{"name":"a","new_key":1,"failed_saves":{"io":2,"new_code":3}}"#);
    let read = AgentStatus::decode(&good).unwrap();
    assert_eq!((read.every, read.failed_saves), (None, [("io".to_owned(), 2)].into()));

    let mut half = good.clone();
    half[50] ^= 1;
    let long = format!(r#"{{"name":"a","reason":"{}"}}"#, "x".repeat(REASON_BYTES_MAX + 1));
    let cases = [
        half,
        good[1..].to_vec(),
        [good.clone(), vec![b' ']].concat(),
        good.iter().map(|byte| if *byte == b'1' { b'2' } else { *byte }).collect(),
        vec![0; FILE_BYTES],
        vec![0xff; FILE_BYTES],
        file_of("{}"),
        file_of(r#"{"name":"../a"}"#),
        file_of(r#"{"name":"a","reason":"\u001b[2J"}"#),
        file_of(r#"{"name":"a","every_ms":-1}"#),
        file_of(&long),
    ];
    for bytes in cases {
        assert_eq!(AgentStatus::decode(&bytes), None, "{}", String::from_utf8_lossy(&bytes));
    }
}

#[test]
fn only_running_agents_are_read() {
    let spool = tempfile::tempdir().unwrap();
    let read = || read_all(spool.path()).unwrap().into_values().collect::<Vec<_>>();
    let mut one = StatusFile::create(spool.path(), &name("one")).unwrap();
    let two = StatusFile::create(spool.path(), &name("two")).unwrap();
    assert_eq!(read().len(), 2);
    let changed = AgentStatus { name: name("one"), ..status(Some(1), Some(2)) };
    one.write(&changed).unwrap();
    assert!(read().contains(&changed));

    // A killed agent leaves its file unlocked.
    let left = fs::read(&two.path).unwrap();
    let path = two.path.clone();
    drop(two);
    assert!(!path.exists());
    fs::write(&path, left).unwrap();
    assert_eq!(read(), [changed]);
    drop(one);
    assert_eq!(read(), []);
}

#[test]
fn files_that_are_not_status_files_are_skipped() {
    let spool = tempfile::tempdir().unwrap();
    let agent = StatusFile::create(spool.path(), &name("agent")).unwrap();
    let path = |number: u128| spool.path().join(format!("cairn-{}.status", Uuid::from_u128(number).simple()));
    // Reading must not block on a FIFO or follow a link.
    mkfifoat(CWD, path(1), Mode::from_raw_mode(0o666)).unwrap();
    symlink(&agent.path, path(2)).unwrap();
    fs::create_dir(path(3)).unwrap();
    let locked: Vec<_> = [(4, vec![]), (5, vec![b'x'; FILE_BYTES]), (6, vec![b'x'; 1 << 20])]
        .into_iter()
        .map(|(number, bytes)| {
            fs::write(path(number), bytes).unwrap();
            let file = File::open(path(number)).unwrap();
            file.lock().unwrap();
            file
        })
        .collect();
    fs::copy(&agent.path, spool.path().join("cairn-1.status")).unwrap();
    let read = read_all(spool.path()).unwrap();
    assert_eq!(read.into_values().map(|status| status.name).collect::<Vec<_>>(), [name("agent")]);
    drop(locked);
    assert!(read_all(&spool.path().join("none")).is_err());
}
