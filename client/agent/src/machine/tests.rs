//! Golden scripts: sequences of events, and the actions that the machine takes for each.
//!
//! A line `> TIME EVENT …` is an event, and the indented lines below it are the resulting actions. `UPDATE=1`
//! rewrites them. An agent runs with `capture=closed` unless its `start` line says otherwise. Searches for other
//! writers find none and are not shown, unless that line has the word `writers`.

use std::path::Path;
use std::time::Duration;

use cairn_client_protocol::api::agent::{FormerOwner, Situation};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::application::Report;
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::safety::Cause;
use cairn_store::segment::{Ack, Epoch, Version};
use cairn_store::time::WallTime;

use super::*;

const SEGMENT: SegmentId = SegmentId(uuid::Uuid::from_u128(1));

#[test]
fn golden_scripts() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/machine/testscripts");
    let mut wrong = Vec::new();
    let mut count = 0;
    for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let path = entry.path();
        let expected = std::fs::read_to_string(&path).unwrap();
        let printed = Script::default().run(&expected);
        count += 1;
        if printed != expected && std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &printed).unwrap();
        } else if printed != expected {
            wrong.push(format!("{} is\n{printed}", path.display()));
        }
    }
    assert!(count > 10, "there are {count} scripts");
    assert!(wrong.is_empty(), "{} scripts differ (UPDATE=1 rewrites them)\n{}", wrong.len(), wrong.join("\n"));
}

#[derive(Default)]
struct Script {
    machine: Option<Machine>,
    now: Duration,
    has_writers: bool,
}

impl Script {
    fn run(mut self, script: &str) -> String {
        let mut printed = String::new();
        for line in script.lines().filter(|line| !line.starts_with(' ')) {
            printed.push_str(line);
            printed.push('\n');
            if let Some(reply) = self.query(line) {
                printed.push_str(&format!("  {reply}\n"));
                continue;
            }
            let mut actions = self.line(line);
            if actions.pop_if(|last| matches!(last, Action::FindWriter { .. }) && !self.has_writers).is_some() {
                actions.extend(self.machine.as_mut().unwrap().handle(self.now, Event::OtherWriter(None)));
            }
            for action in actions {
                printed.push_str(&format!("  {}\n", show(&action)));
            }
        }
        printed
    }

    fn query(&self, line: &str) -> Option<String> {
        let machine = self.machine.as_ref()?;
        Some(match line {
            "proof" => format!("{:?}", machine.status().proof),
            "disruption" => format!("{:?}", machine.disruption().map(|disruption| disruption.reason)),
            "relocation" => format!("{:?}", machine.relocation()),
            "incident" => format!("{:?}, {:?}", machine.observed().starts, machine.last_incident()),
            _ => return None,
        })
    }

    fn line(&mut self, line: &str) -> Vec<Action> {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            [] | ["#", ..] => Vec::new(),
            ["start", ..] => {
                let words = Words(&words[1..]);
                let (machine, actions) =
                    Machine::start(self.now, words.settings(), "app/state".parse().unwrap(), words.mark());
                self.machine = Some(machine);
                self.has_writers = words.has("writers");
                actions
            }
            [">", at, ..] => {
                self.now = time(at);
                let event = Words(&words[2..]).event(self.now);
                self.machine.as_mut().unwrap().handle(self.now, event)
            }
            // Advance to the machine's next wake-up time.
            ["wait"] => {
                let machine = self.machine.as_mut().unwrap();
                self.now = machine.wake_at().unwrap();
                let mut actions = machine.handle(self.now, Event::Tick);
                let text = format!("at {}", humantime::format_duration(self.now));
                let note = Note { topic: Topic::Waiting, epoch: None, version: None, text, once: false };
                actions.insert(0, Action::Say(note));
                actions
            }
            _ => panic!("{line}"),
        }
    }
}

fn time(text: &str) -> Duration {
    humantime::parse_duration(text).unwrap()
}

fn versions(text: &str) -> std::collections::BTreeSet<Version> {
    text.split(',').filter(|word| !word.is_empty()).map(|word| Version(word.parse().unwrap())).collect()
}

struct Words<'a>(&'a [&'a str]);

impl Words<'_> {
    fn has(&self, word: &str) -> bool {
        self.0.contains(&word)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
    }

    fn version(&self, key: &str) -> Option<Version> {
        self.get(key).map(|text| Version(text.parse().unwrap()))
    }

    fn settings(&self) -> Settings {
        let defaults = Settings::default();
        Settings {
            standby: self.has("standby"),
            managed: self.has("managed"),
            resumed: self.has("resumed"),
            leased: !self.has("unleased"),
            state: "/state".into(),
            capture: match self.get("capture") {
                Some("auto") => Capture::Auto,
                Some("pause") => Capture::Pause,
                Some("mount") => Capture::Mount,
                Some("sync") => Capture::Sync,
                _ => Capture::Closed,
            },
            before_save: self.has("before-save"),
            after_save: self.has("after-save"),
            stop_signal: self.get("stop-signal").map(|text| text.parse().unwrap()),
            live_snapshot: self.has("live-snapshot"),
            every: self.get("every").map_or(defaults.every, |text| Some(time(text))),
            restarts: self.get("restarts").map_or(defaults.restarts, |text| text.parse().unwrap()),
            ack: if self.has("ack=global") { Ack::Global } else { Ack::All },
            health_every: self.get("health").map(time),
            health_start: self.get("health-start").map_or(defaults.health_start, time),
            heartbeat: self.has("heartbeat"),
            waits_if_refused: self.has("unit"),
            timeout: self.get("timeout").map(time),
            ..defaults
        }
    }

    fn mark(&self) -> Option<Mark> {
        let held = match self.get("mark")? {
            "copy" => Held::Copy,
            "running" => Held::Running,
            "finished" => Held::Finished,
            other => panic!("{other}"),
        };
        let epoch = Epoch(self.get("epoch").unwrap_or("1").parse().unwrap());
        let pins = versions(self.get("pins").unwrap_or_default());
        let mark = Mark::new("app/state".parse().unwrap(), epoch, held);
        let before_edits = versions(self.get("before-edits").unwrap_or_default());
        let left = self.has("saved").then_some(Left { segment: SEGMENT, epoch, content: 1, is_bare: false });
        Some(Mark { good: pins.first().copied(), base: self.version("base"), before_edits, pins, left, ..mark })
    }

    /// Parses `print=FILE.CONTENT`.
    fn print(&self) -> Option<Print> {
        let (file, content) = self.get("print")?.split_once('.').unwrap();
        Some(Print { file: file.parse().unwrap(), content: content.parse().unwrap(), sure: !self.has("unsure") })
    }

    fn open(&self) -> Open {
        match (self.has("checkpoint"), self.has("open") || self.has("open-database")) {
            (true, _) => Open::Checkpoint,
            (false, true) => Open::Files,
            (false, false) => Open::Nothing,
        }
    }

    fn look(&self) -> Option<Look> {
        let writer = if self.has("open") || self.has("checkpoint") { Writer::Open } else { Writer::None };
        Some(Look {
            sound: self.has("sound"),
            open: self.open(),
            has_database: self.has("database") || self.has("open-database"),
            is_overtaken: self.has("overtaken"),
            follows_cut: self.has("follows-cut"),
            has_side_file: self.has("side-file"),
            ..Look::new(self.print()?, writer)
        })
    }

    fn fault(&self) -> Fault {
        let error = |code| Fault::from(Error::new(code, "why"));
        match self.0[1] {
            "io" => FileFault::other("the disk is full").into(),
            "unavailable" => Error::unavailable("why").into(),
            "conflict" => error(Code::Conflict),
            "durability" => error(Code::Durability),
            "invalid" => error(Code::Invalid),
            other => panic!("{other}"),
        }
    }

    fn seen(&self) -> Option<Seen> {
        let epoch = Epoch(self.get("epoch")?.parse().unwrap());
        let owner = self.get("owner").map(|name| name.parse().unwrap());
        Some(Seen {
            segment: SEGMENT,
            epoch,
            ours: self.get("owner") == Some("n1"),
            owner,
            lease: self.get("lease").map(time),
            is_synced: false,
            is_outranked: self.has("outranked"),
            former_owner: match self.get("former") {
                Some("returning") => FormerOwner::Returning,
                Some("silent") => FormerOwner::Silent,
                _ => FormerOwner::Gone,
            },
            head: self.version("head"),
            received: self.version("received"),
            pinned: versions(self.get("pinned").unwrap_or_default()),
        })
    }

    /// Version N was saved at minute N.
    fn history(&self) -> History {
        let list = |key| versions(self.get(key).unwrap_or_default());
        let kept = |version: Version| Kept {
            version,
            created: WallTime(version.0 * 60_000),
            origin: if list("half").contains(&version) { Origin::HalfCopy } else { Origin::Plain },
            pin: [("pinned", Pin::Agent), ("users", Pin::User)]
                .into_iter()
                .find_map(|(key, pin)| list(key).contains(&version).then_some(pin))
                .unwrap_or(Pin::None),
        };
        let situation = Situation {
            failing_for: self.get("failing").map(time).unwrap_or_default(),
            has_standby: self.has("standby"),
            is_last_resort: self.has("last-resort"),
            has_failed_elsewhere: self.has("elsewhere"),
            ..Situation::default()
        };
        History { versions: list("versions").into_iter().map(kept).collect(), situation, is_obstructed: false }
    }

    fn here(&self) -> Here {
        match self.get("here").unwrap_or("nothing") {
            "nothing" => Here::Nothing,
            "newest" => Here::Newest,
            "copy" => Here::Copy,
            "outdated" => Here::Outdated,
            "foreign" => Here::Foreign,
            "finished" => Here::ours(None),
            "edited" => Here::Ours { doubtful: None, is_stopped: false, safeguard: Some(Cause::Changed) },
            "bare" => {
                Here::Ours { doubtful: self.print(), is_stopped: false, safeguard: Some(Cause::UnknownDescent) }
            }
            "crashed" => Here::Ours { doubtful: self.print(), is_stopped: false, safeguard: Some(Cause::Crashed) },
            "stopped" => Here::Ours { doubtful: None, is_stopped: true, safeguard: None },
            "covered" => Here::Refused(Refusal::Covered),
            "removed" => Here::Refused(Refusal::NameRemoved),
            "other-cluster" => Here::Refused(Refusal::OtherCluster),
            "doubtful" => Here::ours(self.print().or(Some(Print { file: 1, content: 1, sure: true }))),
            other => panic!("{other}"),
        }
    }

    fn event(&self, now: Duration) -> Event {
        match self.0[0] {
            "tick" => Event::Tick,
            "end" => Event::Order(Order::End(15)),
            "save" => Event::Order(Order::Save),
            "pass" => Event::Order(Order::Pass(12)),
            "promote" => Event::Order(Order::Promote),
            "demote" => Event::Order(Order::Demote),
            "cancel" => Event::Order(Order::Cancel),
            "hand-over" => Event::Order(Order::Execute(Task::HandOver)),
            "evacuate" => Event::Order(Order::Execute(Task::Evacuate)),
            "relocate" => Event::Order(Order::Execute(Task::Relocate { is_application_at_fault: !self.has("link") })),
            "disrupted" => {
                let kind = serde_json::from_value(self.0[1].into()).unwrap();
                Event::Disrupted(Some(cairn_client_protocol::api::apps::Disruption::new(kind, "why")))
            }
            "serves" => Event::Disrupted(None),
            "reviewed" => Event::Reviewed(self.history()),
            "roll-back" => Event::Order(Order::Execute(Task::RollBack(self.version("version").unwrap()))),
            "confirmed" => Event::Confirmed(!self.has("no")),
            "rolled-back" => Event::RolledBack(self.version("version").ok_or_else(|| self.fault())),
            "seen" => Event::Seen(self.seen(), self.here()),
            "received" => Event::Received {
                version: self.version("version"),
                digest: self.print().map(|_| Digest([7; 32])),
                print: self.print(),
            },
            "claimed" => Event::Claimed {
                registered: Some(SEGMENT),
                epoch: Epoch(self.get("epoch").unwrap().parse().unwrap()),
                head: self.version("head"),
            },
            "refused" => Event::Refused(self.fault()),
            "failed" => Event::Failed(self.fault()),
            "went-back" => Event::WentBack(self.version("version").zip(self.print())),
            "released" => Event::Released(Ok(())),
            "renewed" => {
                let span = time(self.0[1]);
                Event::Renewed(Lease {
                    renew_at: now + span / 6,
                    stop_at: now + span / 3 * 2,
                    kill_at: now + span / 10 * 9,
                })
            }
            "lease-lost" => Event::LeaseLost(self.fault()),
            "started" => Event::Started(7),
            "not-started" => Event::NotStarted("why".into()),
            "late" => Event::Late,
            "frozen" => Event::Frozen,
            "thawed" => Event::Thawed,
            "ended" => {
                let number = |key| self.get(key).map(|text| text.parse().unwrap());
                let left = usize::from(self.has("left"));
                Event::Ended(Ended { code: number("code"), signal: number("signal"), left }, self.print())
            }
            "healthy" => Event::Checked(Ok(())),
            "unhealthy" => Event::Checked(Err("exit 1".into())),
            "inspected" => Event::Inspected(self.look()),
            "glanced" => Event::Glanced(self.look().unwrap()),
            "cut" => Event::Cut(Cut::Taken(self.open()), self.get("pause").map(time).unwrap_or_default()),
            "dropped" => Event::Cut(Cut::Dropped("why".into()), self.get("pause").map(time).unwrap_or_default()),
            "interrupted" => Event::Cut(Cut::Interrupted, Duration::ZERO),
            "not-copied" => Event::NotSaved(Unsaved::NotCopied(self.fault())),
            "overtaken" => Event::NotSaved(Unsaved::Overtaken(self.fault())),
            "damaged" => Event::Damaged(self.fault()),
            "node-replaced" => Event::NodeReplaced,
            "no-writer" => Event::OtherWriter(None),
            "writer" => Event::OtherWriter(Some(OtherWriter {
                description: "process 9 writes".into(),
                is_idle: self.has("idle"),
                may_be_program: true,
            })),
            "after-saved" => Event::AfterSaved,
            "saved" => Event::Saved {
                version: self.version("version").unwrap(),
                new: (!self.has("known")).then_some(10),
                under_replicated: self.has("under-replicated"),
            },
            "synced" => Event::Synced(self.version("version").ok_or_else(|| Unsaved::Failed(self.fault()))),
            "not-saved" => Event::NotSaved(Unsaved::Failed(self.fault())),
            "save-lost" => Event::NotSaved(Unsaved::Lost(self.fault())),
            "pinned" => Event::Pinned(self.version("version").unwrap(), !self.has("before")),
            "safeguarded" => Event::Safeguarded(!self.has("no")),
            "unpinned" => Event::Unpinned(self.version("version").unwrap()),
            "not-pinned" => Event::NotPinned(self.fault()),
            other => panic!("{other}"),
        }
    }
}

fn show(action: &Action) -> String {
    match action {
        Action::Say(note) => {
            let topic = serde_json::to_string(&note.topic).unwrap();
            let once = if note.once { " (once)" } else { "" };
            format!("{}{once}: {}", topic.trim_matches('"'), note.text)
        }
        Action::Write(mark) => {
            let pins: Vec<String> = mark.pins.iter().map(ToString::to_string).collect();
            let claiming = if mark.claiming { ", claiming" } else { "" };
            let saved = if mark.left.is_some() { ", saved" } else { "" };
            let base = mark.base.map(|base| format!(", base {base}")).unwrap_or_default();
            let gave_up =
                mark.track_record.gave_up_in.map(|epoch| format!(", gave up in {epoch}")).unwrap_or_default();
            let served = mark.track_record.served_in.map(|epoch| format!(", served in {epoch}")).unwrap_or_default();
            format!(
                "Write {:?} of epoch {}{claiming}{saved}{base}{gave_up}{served}, pins [{}]",
                mark.held,
                mark.epoch,
                pins.join(" ")
            )
        }
        Action::Save { ack, cut: false, origin: Origin::Plain } => format!("Save {{ ack: {ack:?} }}"),
        Action::Report(Report::Owner(_, report)) => format!("Report({report:?})"),
        Action::Exit(Exit::Done) => "Exit 0".into(),
        Action::Exit(Exit::Failed { code, message, hint }) => format!("Exit {code}: {message} ({hint})"),
        Action::Exit(Exit::Fault(fault)) => format!("Exit {}: {fault}", fault.exit()),
        other => format!("{other:?}"),
    }
}
