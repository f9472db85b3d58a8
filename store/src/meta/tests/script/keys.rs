//! Parses the commands that change keys, and prints keys.

use std::sync::Arc;
use std::time::Duration;

use super::super::ids::{self, short, short_key};
use super::clock;
use super::parse::{Words, time};
use crate::access::{Grant, KeyKind, NodeKeys, PublicKey, Right, Rights};
use crate::meta::backup::Backup;
use crate::meta::command::{AccessCommand, NewKey};
use crate::meta::state::State;
use crate::time::LogTime;

pub(super) fn command(verb: &str, words: &mut Words<'_>, now: LogTime, backup: Option<&Backup>) -> AccessCommand {
    match verb {
        "begin" => AccessCommand::Begin {
            keys: of_node(words.get("keys")),
            cluster_key: public(words.get("key")),
            invitation: words.optional("invitation").map(public),
        },
        "enroll" => AccessCommand::Enroll {
            node: ids::node(words.id("node", 'n')),
            incarnation: ids::incarnation(words.id("incarnation", 'i')),
            keys: of_node(words.get("keys")),
        },
        "first-key" => AccessCommand::FirstKey(public(words.get("key"))),
        "next-key" => AccessCommand::NextKey { old: public(words.get("old")), new: public(words.get("key")) },
        "rotate" => AccessCommand::Rotate { request: words.request(now), key: public(words.get("key")) },
        "grant" | "invite" => AccessCommand::Grant {
            request: words.request(now),
            key: new_key(words),
            rights: if verb == "invite" { Rights::to_join() } else { rights(words) },
            is_invitation: verb == "invite",
        },
        "renew-key" => AccessCommand::Renew {
            request: words.request(now),
            key: new_key(words),
            grace: span(words.or("grace", "0")),
        },
        "revoke" => AccessCommand::Revoke { request: words.request(now), name: words.get("name").parse().unwrap() },
        "close" => AccessCommand::Close,
        "restore-keys" => {
            let backup = backup.unwrap();
            let mut source = backup.source().unwrap();
            source.revision = words.optional("revision").map_or(source.revision, |other| other.parse().unwrap());
            AccessCommand::Restore {
                source,
                time: backup.state.time,
                grants: backup.key_batches().flatten().collect(),
            }
        }
        other => panic!("no such command: {other:?}"),
    }
}

/// Parses a public key such as `p1`.
pub(super) fn public(text: &str) -> PublicKey {
    let letter = text.chars().next().unwrap();
    ids::key(letter, ids::number(letter, text))
}

/// Parses `m1` as the keys `m1`, `o1` and `a1`.
pub(super) fn of_node(text: &str) -> NodeKeys {
    ids::node_keys(ids::number('m', text))
}

fn new_key(words: &mut Words<'_>) -> NewKey {
    NewKey {
        name: words.get("name").parse().unwrap(),
        public: public(words.get("key")),
        pin: public(words.or("pin", "x1")),
        span: words.optional("for").map(span),
    }
}

/// Parses `may=save,load on=app/web,db`.
fn rights(words: &mut Words<'_>) -> Rights {
    let right = |word: &str| Right::ALL.into_iter().find(|right| right.as_str() == word).unwrap();
    Rights {
        may: words.get("may").split_terminator(',').map(right).collect(),
        on: words.or("on", "").split_terminator(',').map(|name| name.parse().unwrap()).collect(),
    }
}

fn span(text: &str) -> Duration {
    Duration::from_millis(time(text).0)
}

/// Prints the keys of the cluster and its nodes.
pub(super) fn show_access(state: &State) -> Vec<String> {
    let how = if state.access.is_closed { "closed" } else { "open" };
    let key = state.access.cluster_key.map_or_else(|| "none".into(), short_key);
    let exposed = if state.access.is_key_exposed { " exposed" } else { "" };
    let nodes = state.access.nodes.iter().map(|(node, keys)| format!("n{} {}", node.0, short_key(keys.member)));
    std::iter::once(format!("{how} key={key}{exposed}")).chain(nodes).collect()
}

/// Prints the keys of clients.
pub(super) fn show_grants(state: &State) -> Vec<String> {
    let line = |(key, grant): (&PublicKey, &Arc<Grant>)| {
        let Grant { name, rights, pin, span, expires, kind } = &**grant;
        let may: Vec<_> = rights.may.iter().map(|right| right.as_str()).collect();
        let on: Vec<_> = rights.on.iter().map(|name| name.as_str()).collect();
        let mut line = format!("{} {name} may={}", short_key(*key), may.join(","));
        if !on.is_empty() {
            line += &format!(" on={}", on.join(","));
        }
        line += &format!(" pin={}", short_key(*pin));
        line += &span.map(|span| format!(" for={}", clock(LogTime(0).after(span)))).unwrap_or_default();
        line += &expires.map(|expires| format!(" expires={}", clock(expires))).unwrap_or_default();
        match kind {
            KeyKind::Regular => line,
            KeyKind::Replaced => format!("{line} replaced"),
            KeyKind::Invitation => format!("{line} invitation"),
            KeyKind::Used(incarnation) => format!("{line} used by {}", short(incarnation.0)),
        }
    };
    let lines: Vec<_> = state.access.grants.iter().map(line).collect();
    if lines.is_empty() { vec!["none".into()] } else { lines }
}
