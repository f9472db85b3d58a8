//! The golden table of the decision.
//!
//! A line of `cases.txt` has four columns, `files | mark | name | agent`, and the result after `=>`. `UPDATE=1` rewrites
//! the results.

use std::path::Path;

use cairn_client_protocol::api::history::Taken;
use cairn_store::branch::BranchId;
use cairn_store::id::SegmentId;
use cairn_store::segment::{Epoch, Version};
use uuid::Uuid;

use super::*;
use crate::machine::{Ancestry, KnownCluster, Left, Outline};

const PRINT: Print = Print { file: 1, content: 7, sure: true };
const NEWEST: Digest = Digest([1; 32]);
const OLDER: Digest = Digest([2; 32]);

#[test]
fn golden_cases() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/machine/start/cases.txt");
    let expected = std::fs::read_to_string(&path).unwrap();
    let printed: String = expected.lines().map(|line| run(line) + "\n").collect();
    if std::env::var_os("UPDATE").is_some() {
        return std::fs::write(&path, printed).unwrap();
    }
    let wrong: Vec<_> = printed.lines().zip(expected.lines()).filter(|(now, before)| now != before).collect();
    assert!(wrong.is_empty(), "these cases differ (UPDATE=1 rewrites them): {wrong:#?}");
    assert!(expected.matches("=>").count() > 30);
}

#[test]
fn version_that_appears_during_the_registration_takes_precedence() {
    assert_eq!(Here::ours(None).after_registration(true), Here::Outdated);
    assert_eq!(Here::ours(None).after_registration(false), Here::ours(None));
    assert_eq!(Here::Foreign.after_registration(true), Here::Foreign);
}

#[test]
fn ancestry_of_a_later_release_leaves_the_rest_of_the_mark_readable() {
    let text = r#"{"ancestry":{"counter":[1,2]},"name":"app/state","epoch":2,"held":"running"}"#;
    assert_eq!(serde_json::from_str(text).ok(), Words::new("running 0.4.0").mark());
}

fn run(line: &str) -> String {
    let Some((case, _)) = line.split_once("=>").filter(|_| !line.starts_with('#')) else { return line.into() };
    let columns: Vec<Words<'_>> = case.split('|').map(Words::new).collect();
    let [files, mark, name, agent] = &columns[..] else { panic!("{line}") };
    let seen = name.seen();
    let mark = mark.mark().map(|mark| name.translate(mark));
    let facts = Facts {
        files: files.files(),
        mark: mark.as_ref(),
        seen: seen.as_ref(),
        head: seen.as_ref().and_then(|seen| name.head(seen)),
        cluster: cluster(name.number("cluster").unwrap_or(1)),
        is_covered: files.has("covered"),
        is_other_cluster_alive: name.has("alive"),
        agent: agent.circumstances(),
    };
    format!("{case}=> {}", show(decide(&facts)))
}

fn show(here: Here) -> String {
    let Here::Ours { doubtful, is_stopped, safeguard } = here else { return format!("{here:?}") };
    let details = [doubtful.map(|_| "doubtful"), is_stopped.then_some("stopped"), safeguard.map(Cause::as_str)];
    details.into_iter().flatten().fold("Ours".into(), |text, detail| text + ", " + detail)
}

fn segment(number: u64) -> SegmentId {
    SegmentId(Uuid::from_u128(number.into()))
}

fn cluster(number: u64) -> ClusterId {
    ClusterId(Uuid::from_u128(number.into()))
}

struct Words<'a>(Vec<&'a str>);

impl<'a> Words<'a> {
    fn new(column: &'a str) -> Self {
        Self(column.split_whitespace().collect())
    }

    fn has(&self, word: &str) -> bool {
        self.0.contains(&word)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
    }

    fn number(&self, key: &str) -> Option<u64> {
        self.get(key).map(|text| text.parse().unwrap())
    }

    fn files(&self) -> Option<Files> {
        (!self.has("none")).then(|| Files {
            print: Print { content: PRINT.content + u64::from(self.has("changed")), ..PRINT },
            digest: self.has("newest").then_some(NEWEST).or(self.has("older").then_some(OLDER)),
            directory: Some(self.has("replaced").into()),
            is_bare: self.has("bare"),
            is_volatile: self.has("volatile"),
            is_as_loaded: self.has("as-loaded"),
        })
    }

    fn mark(&self) -> Option<Mark> {
        let held = match self.0[0] {
            "none" => return None,
            "copy" => Held::Copy,
            "running" => Held::Running,
            "finished" => Held::Finished,
            other => panic!("{other}"),
        };
        let epoch = Epoch(self.number("epoch").unwrap_or(2));
        let left = Left { segment: segment(1), epoch, content: PRINT.content, is_bare: self.has("bare") };
        Some(Mark {
            ancestry: (!self.has("0.4.0")).then(|| self.ancestry().into()),
            claiming: self.has("claiming"),
            digest: (held == Held::Copy).then_some(OLDER),
            snapshot: self.has("snapshot").then_some(PRINT.content),
            left: self.has("saved").then_some(left),
            ..Mark::new("app/state".parse().unwrap(), epoch, held)
        })
    }

    fn ancestry(&self) -> Ancestry {
        let known = KnownCluster { id: cluster(1), peers: Vec::new() };
        let mut ancestry = Ancestry::new(segment(1), known, BranchId(0xa));
        ancestry.outline = Outline { directory: Some(0), has_visible: !self.has("bare") };
        if self.has("unsaved") {
            return ancestry;
        }
        (1..=9).for_each(|version| _ = ancestry.count_save(Version(version)));
        ancestry.set_first_version(Version(1), OLDER);
        let head = Head { segment: segment(1), version: Version(9), digest: NEWEST, label: None };
        if self.has("loaded") {
            ancestry.set_loaded(&head, BranchId(0xc));
        }
        if self.has("assumed") {
            ancestry.assume(&head);
        }
        ancestry
    }

    fn head(&self, seen: &Seen) -> Option<Head> {
        let version = seen.head?;
        let label = self.get("label").map_or_else(|| format!("a:{version}:{version}"), str::to_owned).parse().ok();
        Some(Head { segment: seen.segment, version, digest: NEWEST, label })
    }

    fn seen(&self) -> Option<Seen> {
        let epoch = Epoch(self.number("epoch").unwrap_or(2));
        let is_imported = self.get("imported").is_some();
        let owner = if self.has("released") { None } else { Some(if self.has("theirs") { "n2" } else { "n1" }) };
        (!self.has("missing")).then(|| Seen {
            segment: segment(self.number("segment").unwrap_or(1 + u64::from(is_imported))),
            epoch: if self.has("recovered") || is_imported { epoch.next_generation() } else { epoch },
            owner: owner.map(|name| name.parse().unwrap()),
            ours: owner == Some("n1"),
            lease: None,
            former_owner: Default::default(),
            is_outranked: false,
            is_synced: false,
            head: (!self.has("empty")).then(|| Version(self.number("imported").or(self.number("head")).unwrap_or(9))),
            received: None,
            pinned: Default::default(),
        })
    }

    /// Translates the mark if the name was imported. The files have passed version 9 of segment 1.
    fn translate(&self, mark: Mark) -> Mark {
        let (Some(version), Some(seen)) = (self.number("imported").map(Version), self.seen()) else { return mark };
        let before = Taken {
            segment: segment(1),
            epoch: Epoch(2),
            head: Version(9),
            cluster: cluster(1),
            stored: None,
            was_foreign: false,
            imported: None,
        };
        let taken = Taken {
            segment: seen.segment,
            epoch: seen.epoch,
            head: version,
            cluster: cluster(if self.has("same-node") { 1 } else { 2 }),
            stored: Some((segment(self.number("from").unwrap_or(1)), version)),
            ..before
        };
        Lineage::from(&taken).translate(mark, Some(Lineage::from(&before)))
    }

    fn circumstances(&self) -> Circumstances {
        let fresh = self.has("promoted").then_some(Promotion::Fresh);
        Circumstances {
            promotion: fresh.or(self.has("resumed").then_some(Promotion::Resumed)),
            unsaved_stop: self.has("stopped").then_some(PRINT.content),
            begins_synced: self.has("sync"),
            is_standby: self.has("standby"),
            accepts_orphans: self.has("force"),
        }
    }
}
