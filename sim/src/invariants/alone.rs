//! J: a command of `cairn run` runs on one machine at a time, and never after its lease has expired.

use cairn_store::name::Name;
use cairn_store::segment::Epoch;

/// A running command.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    /// The machine that runs the command.
    pub node: &'a str,
    /// The epoch of the ownership.
    pub epoch: Epoch,
    /// Whether the lease is still valid by the machine's clock.
    pub leased: bool,
    /// Whether the machine has just woken up, so that its guard has not noticed the time yet.
    pub woke: bool,
}

/// Returns the violations among the commands of one name that are running at the same moment.
pub fn violations(name: &Name, commands: &[Command<'_>]) -> Vec<String> {
    let mut wrong = Vec::new();
    let overdue = commands.iter().filter(|command| !command.leased && !command.woke);
    wrong.extend(overdue.map(|command| format!("J: {} runs {name} after its lease has expired", command.node)));
    let mut leased = commands.iter().filter(|command| command.leased);
    if let (Some(one), Some(other)) = (leased.next(), leased.next()) {
        let (epoch, later) = (one.epoch, other.epoch);
        wrong.push(format!(
            "J: {} runs {name} in epoch {epoch} while {} runs it in epoch {later}",
            one.node, other.node
        ));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_or_overdue_commands_are_violations() {
        let check = |commands: &[Command<'_>]| violations(&"app/state".parse().unwrap(), commands).len();
        let one = Command { node: "n1", epoch: Epoch(1), leased: true, woke: false };
        let other = Command { node: "n2", epoch: Epoch(2), ..one };
        assert_eq!(check(&[one]), 0);
        assert_eq!(check(&[one, other]), 1);
        assert_eq!(check(&[Command { leased: false, ..one }]), 1);
        assert_eq!(check(&[Command { leased: false, woke: true, ..one }, other]), 0);
    }
}
