//! Decides, without IO, whether a host creates the cluster or joins it.
//!
//! An empty host writes a random *proposal* to its disk, and tries to store it as the cluster's Secret. The API server
//! accepts only one. The host whose proposal is in the Secret creates the cluster, and deletes the proposal before its
//! node first starts. A founder that returns with an empty disk therefore joins like any other host.
//!
//! The Secret is lost with its namespace. Members therefore also label their hosts, no host proposes while such a
//! label exists, and the first member to start restores the Secret from its disk.

use crate::host_dir::Data;

/// The state of the host and of Kubernetes.
pub(super) struct Facts<'a> {
    pub(super) data: Data,
    pub(super) proposal: Option<&'a str>,
    /// The secret on the host's disk.
    pub(super) local: Option<&'a str>,
    /// The secret in Kubernetes.
    pub(super) recorded: Option<&'a str>,
    /// Whether any host, including this one, is labelled as a member.
    pub(super) has_members: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    Propose,
    Found(&'a str),
    Join(&'a str),
    RestoreSecret(&'a str),
    AwaitSecret,
    SetDataAside,
    /// The data directory and the Secret belong to different clusters.
    RefuseForeignData,
    Start,
}

pub(super) fn next_step<'a>(facts: &Facts<'a>) -> Step<'a> {
    match (facts.data, facts.local, facts.recorded) {
        (Data::Removed, ..) => Step::SetDataAside,
        (_, Some(local), None) => Step::RestoreSecret(local),
        (Data::Member, Some(local), Some(recorded)) if local != recorded => Step::RefuseForeignData,
        (Data::Member, ..) => Step::Start,
        (Data::Empty, _, Some(secret)) if facts.proposal == Some(secret) && !facts.has_members => Step::Found(secret),
        (Data::Empty, _, Some(secret)) => Step::Join(secret),
        (Data::Empty, None, None) if facts.has_members => Step::AwaitSecret,
        (Data::Empty, None, None) => Step::Propose,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_accepted_proposal_creates_a_cluster() {
        const A: Option<&str> = Some("a");
        const B: Option<&str> = Some("b");
        for (case, data, proposal, local, recorded, has_members, step) in [
            ("first installation", Data::Empty, None, None, None, false, Step::Propose),
            ("accepted", Data::Empty, A, None, A, false, Step::Found("a")),
            ("interrupted founder", Data::Empty, A, A, A, false, Step::Found("a")),
            ("another was accepted", Data::Empty, B, None, A, false, Step::Join("a")),
            ("a member has appeared", Data::Empty, A, None, A, true, Step::Join("a")),
            ("founder without its disk", Data::Empty, None, None, A, true, Step::Join("a")),
            ("founder without data and label", Data::Empty, None, A, A, false, Step::Join("a")),
            ("reinstalled", Data::Member, None, A, A, true, Step::Start),
            ("member without the namespace", Data::Member, None, A, None, true, Step::RestoreSecret("a")),
            ("new host without the namespace", Data::Empty, None, None, None, true, Step::AwaitSecret),
            ("disk of another cluster", Data::Member, None, B, A, true, Step::RefuseForeignData),
            ("removed", Data::Removed, None, A, A, true, Step::SetDataAside),
        ] {
            assert_eq!(next_step(&Facts { data, proposal, local, recorded, has_members }), step, "{case}");
        }
    }
}
