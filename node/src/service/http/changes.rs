//! The latest changes as sentences, for the page. Repeated changes of one name in one epoch become one sentence.

use std::cmp::Reverse;

use cairn_client_views as views;
use cairn_store::meta::event::{MemberChange, MemberEvent};
use cairn_store::meta::{Change, Event, History, State};
use cairn_store::name::Name;
use serde::Serialize;

/// Maximum number of sentences about each of saves, other changes of names, and members.
const SENTENCES_MAX: usize = 8;
/// Maximum number of the latest events that are searched for saves.
pub(super) const EVENTS_MAX: usize = 16_384;

/// One sentence. It starts with `name`, if that is set.
#[derive(Debug, Serialize)]
pub(super) struct Sentence {
    revision: u64,
    at: Option<String>,
    name: Option<Name>,
    text: String,
}

/// Returns the changes of the members, and of the names that `is_shown` accepts, the newest first.
pub(super) fn latest(history: &History, state: &State, is_shown: impl Fn(&Name) -> bool) -> Vec<Sentence> {
    let saves = history.newest_first().take(EVENTS_MAX).filter(|event| event.change == Change::Version);
    // Agents renew their pins all the time.
    let others = history.rare().filter(|event| !matches!(event.change, Change::Pinned | Change::Unpinned));
    let mut events = folded(saves.filter(|event| is_shown(&event.name)));
    events.extend(folded(others.filter(|event| is_shown(&event.name))));
    let of_names = events.into_iter().map(|(event, count)| of_name(state, event, count));
    let mut all: Vec<Sentence> = of_names.chain(history.members().take(SENTENCES_MAX).map(of_member)).collect();
    all.sort_by_key(|sentence| Reverse(sentence.revision));
    all
}

/// Returns the first event of each name, kind and epoch, with the number of such events.
fn folded<'a>(events: impl Iterator<Item = &'a Event>) -> Vec<(&'a Event, usize)> {
    let mut folded: Vec<(&Event, usize)> = Vec::new();
    let key = |event: &'a Event| (event.change, event.epoch, &event.name);
    for event in events {
        if let Some((_, count)) = folded.iter_mut().find(|(first, _)| key(first) == key(event)) {
            *count += 1;
        } else if folded.len() < SENTENCES_MAX {
            folded.push((event, 1));
        }
    }
    folded
}

fn of_name(state: &State, event: &Event, count: usize) -> Sentence {
    let node = event.owner.map(|id| state.name_of(id).map_or("a removed node", |name| name.as_str()));
    let on = node.map_or_else(String::new, |node| format!(" on {node}"));
    let version = event.version.unwrap_or_default();
    let text = match event.change {
        Change::Created => format!("was created{on}."),
        Change::Version if count == 1 => format!("was saved{on} as version {version}."),
        Change::Version => format!("was saved {count} times{on}, up to version {version}."),
        Change::Owner => node.map_or_else(|| "was released.".into(), |node| format!("was claimed by {node}.")),
        Change::Lapsed => format!("lost its lease{on}."),
        Change::Removed => "was removed.".into(),
        Change::Copies | Change::Pinned | Change::Unpinned => "was changed.".into(),
    };
    Sentence { revision: event.revision, at: views::time(event.at), name: Some(event.name.clone()), text }
}

fn of_member(event: &MemberEvent) -> Sentence {
    let verb = match event.change {
        MemberChange::Joined => "joined the cluster",
        MemberChange::Up => "came up",
        MemberChange::Down => "went down",
        MemberChange::Draining => "began to drain",
        MemberChange::Undrained => "stopped draining",
        MemberChange::Removed => "was removed",
    };
    let text = format!("Node {} {verb}.", event.node);
    Sentence { revision: event.revision, at: views::time(event.at), name: None, text }
}
