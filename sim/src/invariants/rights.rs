//! R19: no entry changes the state for a caller that may not make it.
//!
//! The rules are restated here from the manual. They must not call `State::may`, `State::authorize` or
//! `Rights::allow`, or a bug in those would go unnoticed.

use cairn_store::access::{KeyKind, Right, Rights, Who};
use cairn_store::meta::apply::Position;
use cairn_store::meta::{AccessCommand, Command, Entry, LogCommand, Scope, Stamp, State, SteerCommand};
use cairn_store::name::Name;
use cairn_store::steering::Rule;
use cairn_store::time::{LogTime, WallTime};

/// Returns a violation if `who` may not make `command`, but its entry did more than advance log time.
pub fn exceeded(before: &State, who: Who, command: &Command, after: &State) -> Option<String> {
    if is_permitted(before, after.time, who, command) {
        return None;
    }
    let tick = Entry { stamp: Stamp { clock: after.time, term: 0 }, at: WallTime(0), command: Command::Tick };
    let mut unchanged = before.clone();
    let _ = unchanged.apply(Position { term: 0, index: after.revision }, &tick);
    (unchanged != *after).then(|| format!("R19: {who:?} changed the state without the right to {command:?}"))
}

/// Whether `rights` include `right` on `name`. `None` stands for a request that is not about an existing name.
pub fn covers(rights: &Rights, right: Right, name: Option<&Name>) -> bool {
    let is_below = |name: &Name, scope: &Name| format!("{name}/").starts_with(&format!("{scope}/"));
    let is_in_scope = |name| rights.on.is_empty() || rights.on.iter().any(|scope| is_below(name, scope));
    rights.may.contains(&Right::Operate) || (rights.may.contains(&right) && name.is_none_or(is_in_scope))
}

fn is_permitted(state: &State, now: LogTime, who: Who, command: &Command) -> bool {
    let is_open = !state.access.is_closed;
    let (any_of, name) = needs(state, command);
    match who {
        Who::Anonymous => is_open || is_housekeeping(command),
        Who::Operator(node) => is_open || state.members.contains_key(&node),
        Who::Application(node) => {
            let is_about_cluster = any_of.contains(&Right::Join) || any_of.contains(&Right::Operate);
            is_open || (state.members.contains_key(&node) && !is_about_cluster)
        }
        Who::Key(key) => match state.access.grants.get(&key) {
            None => is_open,
            Some(grant) if grant.expires.is_some_and(|end| now >= end) => false,
            Some(grant) => match (grant.kind, command) {
                (KeyKind::Used(joined), Command::Admit { incarnation, .. }) => joined == *incarnation,
                (KeyKind::Used(_), _) => false,
                _ => any_of.iter().any(|right| covers(&grant.rights, *right, name)),
            },
        },
    }
}

/// Returns the rights of which a client needs one, and the name that the command is about.
fn needs<'a>(state: &'a State, command: &'a Command) -> (&'static [Right], Option<&'a Name>) {
    let (rights, segment): (&[Right], _) = match command {
        Command::Register { name, .. } => return (&[Right::Save, Right::Claim], Some(name)),
        Command::Import { segment, .. } => return (&[Right::Save, Right::Claim], Some(&segment.name)),
        Command::Join { .. } | Command::Admit { .. } => return (&[Right::Join], None),
        Command::Commit { commit, .. }
        | Command::Save { commit, .. }
        | Command::SaveWith { commit, .. }
        | Command::FirstTree { commit, .. } => (&[Right::Save], &commit.segment),
        Command::Pin { segment, .. } | Command::Unpin { segment, .. } => (&[Right::Save], segment),
        Command::Log(LogCommand::Open { segment, .. }) => (&[Right::Save], segment),
        Command::Steer(SteerCommand::Set { segment, rule: Rule::Keep(_), .. }) => (&[Right::Save], segment),
        Command::Claim { segment, .. }
        | Command::Lease { segment, .. }
        | Command::Renew { segment, .. }
        | Command::Revive { segment, .. }
        | Command::Release { segment, .. } => (&[Right::Claim], segment),
        Command::Report { segment, .. } => (&[Right::Save, Right::Claim], segment),
        Command::Unregister { segment, .. } => (&[Right::Rm], segment),
        _ => return (&[Right::Operate], None),
    };
    (rights, state.segments.get(segment).map(|segment| &segment.name))
}

/// Whether nodes propose the command for themselves, without a caller.
fn is_housekeeping(command: &Command) -> bool {
    match command {
        Command::Commit { commit, .. } => commit.receipts.is_empty(),
        Command::Unregister { scope, .. } => *scope == Scope::IfEmpty,
        Command::Access(access) => {
            matches!(
                access,
                AccessCommand::Begin { .. }
                    | AccessCommand::Enroll { .. }
                    | AccessCommand::FirstKey(_)
                    | AccessCommand::NextKey { .. }
            )
        }
        Command::Tick
        | Command::Found { .. }
        | Command::Raise { .. }
        | Command::Describe { .. }
        | Command::Mark { .. }
        | Command::Log(LogCommand::Fold(_) | LogCommand::Close { .. })
        | Command::Confirm { .. }
        | Command::Lose { .. }
        | Command::Retire { .. }
        | Command::Expire { .. }
        | Command::Disown { .. }
        | Command::Lapse { .. }
        | Command::Reach { .. }
        | Command::Measured { .. }
        | Command::Uploading { .. }
        | Command::EndUpload { .. }
        | Command::MoveCursor { .. }
        | Command::Safety(_)
        | Command::Deposited { .. }
        | Command::LoseObject { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_store::access::{Grant, PublicKey};
    use cairn_store::id::{NodeId, RequestId, SegmentId};
    use cairn_store::meta::Request;
    use cairn_store::segment::Kind;
    use uuid::Uuid;

    use super::*;

    const WEB: PublicKey = PublicKey([1; 32]);

    /// Whether it is a violation if `who` registers `name` at log time `now`, with or without an effect.
    fn is_violation(who: Who, name: &str, now: u64, has_effect: bool) -> bool {
        let rights = Rights { may: [Right::Save].into(), on: ["app/web".parse().unwrap()].into() };
        let (expires, kind) = (Some(LogTime(100)), KeyKind::Regular);
        let grant = Grant { name: "web".parse().unwrap(), rights, pin: WEB, span: None, expires, kind };
        let mut before = State::default();
        before.access.is_closed = true;
        before.access.grants.insert(WEB, Arc::new(grant));

        let (name, segment): (Name, _) = (name.parse().unwrap(), SegmentId(Uuid::nil()));
        let mut after = before.clone();
        (after.revision, after.time) = (1, LogTime(now));
        after.names.extend(has_effect.then(|| (name.clone(), segment)));
        let request = Request { id: RequestId(Uuid::nil()), until: LogTime(now) };
        let register = Command::Register { request, name, segment, owner: NodeId(1), kind: Kind::File };
        exceeded(&before, who, &register, &after).is_some()
    }

    #[test]
    fn change_needs_a_valid_key_that_covers_the_name() {
        assert!(!is_violation(Who::Key(WEB), "app/web/state", 99, true));
        assert!(is_violation(Who::Key(WEB), "app/web/state", 100, true), "the key has expired");
        assert!(is_violation(Who::Key(WEB), "app/webshop", 99, true));
        for who in [Who::Anonymous, Who::Key(PublicKey([2; 32])), Who::Operator(NodeId(9))] {
            assert!(is_violation(who, "app/web", 99, true), "{who:?}");
            assert!(!is_violation(who, "app/web", 99, false), "{who:?}");
        }
    }
}
