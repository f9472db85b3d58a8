//! Checks linearisability from the clients' history alone, with stateright's tester and a model of one name.
//!
//! The search is exponential, so it skips names with more than [`CALLS_MAX`] calls or [`OPEN_MAX`] calls without a
//! reply. Refused calls had no effect and are ignored. A call without a reply may or may not have taken effect.
//!
//! The model knows only what clients can know. It identifies nodes by machine, because an address passes to a new
//! node when the disks are replaced. It knows which machines were ever drained: their segments may lose their owner
//! at any time. It treats a name without a version as absent, because a first save may have registered the name and
//! then failed, using up epochs.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_store::digest::Digest;
use cairn_store::segment::{Epoch, Version};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use crate::history::{Ask, Call, History, Moment, Reply, machine_of};

/// Most calls per name that the search handles.
pub const CALLS_MAX: usize = 40;
/// Most calls without a reply per name that the search handles.
pub const OPEN_MAX: usize = 6;

/// The result of a search over all names.
#[derive(Clone, Debug, Default)]
pub struct Searched {
    /// Number of names that were searched.
    pub names: usize,
    /// Number of names that were skipped: too many calls, too many without a reply, or a retry that came too late.
    pub left_out: usize,
    /// One violation for each name whose history is not linearisable.
    pub wrong: Vec<String>,
}

/// Searches for a linearisation of the calls about each name.
pub fn search(history: &History) -> Searched {
    let mut searched = Searched::default();
    let drained = history.drained.iter().map(|node| machine_of(node).to_owned());
    let drained: Arc<BTreeSet<String>> = Arc::new(drained.collect());
    for (name, calls) in history.by_name() {
        let Some(calls) = modelled(&calls, history) else {
            searched.left_out += 1;
            continue;
        };
        let open = calls.iter().filter(|call| call.end.is_none()).count();
        if calls.len() > CALLS_MAX || open > OPEN_MAX {
            searched.left_out += 1;
            continue;
        }
        searched.names += 1;
        if !is_linearizable(&calls, &drained) {
            searched.wrong.push(format!("{name}: the history is not linearisable: {calls:?}"));
        }
    }
    searched
}

/// A call in the model's terms.
#[derive(Clone, Debug)]
struct Modelled {
    op: Op,
    begin: Moment,
    end: Option<(Moment, Ret)>,
}

/// A request in the model's terms.
#[derive(Clone, Debug)]
enum Op {
    Save {
        node: String,
        digest: Digest,
        if_version: Option<Version>,
        epoch: Option<Epoch>,
    },
    Load,
    /// The claim of a load with a claim. The read is a separate `Load`, because it may return a version that the node
    /// has saved since.
    Take {
        node: String,
    },
    Claim {
        node: String,
    },
    Release {
        epoch: Epoch,
    },
    Remove,
}

/// A reply in the model's terms.
#[derive(Clone, Debug, PartialEq)]
enum Ret {
    Saved {
        version: Version,
        epoch: Epoch,
    },
    Loaded {
        version: Version,
        epoch: Epoch,
        digest: Digest,
        owner: Option<String>,
    },
    Claimed {
        head: Version,
        epoch: Epoch,
    },
    Taken {
        epoch: Epoch,
    },
    Done,
    Absent,
    /// The result of a call without a reply.
    Unknown,
}

/// The state of one name. While it has no version, only a lower bound of its epoch is known.
#[derive(Clone, Debug)]
struct Model {
    head: Version,
    digest: Option<Digest>,
    owner: Option<String>,
    epoch: Epoch,
    /// Whether `epoch` is exact. Otherwise it is a lower bound.
    exact: bool,
    /// Machines that were ever drained.
    drained: Arc<BTreeSet<String>>,
}

impl Default for Model {
    fn default() -> Self {
        Self {
            head: Version::NONE,
            digest: None,
            owner: None,
            epoch: Epoch(1),
            exact: false,
            drained: Arc::default(),
        }
    }
}

impl Model {
    /// Returns the state of a name that has never been registered.
    fn new(drained: Arc<BTreeSet<String>>) -> Self {
        Self { drained, ..Self::default() }
    }

    /// Returns the state after the name is removed.
    fn removed(&self) -> Self {
        Self { epoch: self.epoch.next(), ..Self::new(self.drained.clone()) }
    }

    /// Whether `owner` can be the owner. A drained owner may have lost the name, which is recorded once it is
    /// observed.
    fn is_owned_by(&mut self, owner: Option<&String>) -> bool {
        if owner.is_none() && self.owner.as_ref().is_some_and(|owner| self.drained.contains(owner)) {
            self.owner = None;
        }
        self.owner.as_ref() == owner
    }

    fn is_empty(&self) -> bool {
        self.head == Version::NONE
    }

    /// Whether `epoch` can be the current epoch. If so, records it as exact.
    fn settle(&mut self, epoch: Epoch) -> bool {
        let can = if self.exact && !self.is_empty() { epoch == self.epoch } else { epoch >= self.epoch };
        if can {
            (self.epoch, self.exact) = (epoch, true);
        }
        can
    }

    fn save(&mut self, node: &str, digest: Digest) {
        self.head = Version(self.head.0 + 1);
        self.digest = Some(digest);
        self.owner = Some(node.to_owned());
    }

    /// Applies a claim and returns whether it can have resulted in `epoch`.
    fn claim(&mut self, node: &str, epoch: Epoch) -> bool {
        self.epoch = self.epoch.next();
        // A name without a version has used at least one epoch for its registration.
        if self.is_empty() {
            self.exact = false;
        }
        self.owner = Some(node.to_owned());
        self.settle(epoch)
    }
}

impl SequentialSpec for Model {
    type Op = Op;
    type Ret = Ret;

    /// Applies a call without a reply, assuming that it took effect.
    fn invoke(&mut self, op: &Op) -> Ret {
        match op {
            Op::Save { node, digest, if_version, epoch } => {
                let guarded = if_version.is_none_or(|version| version == self.head)
                    && epoch.is_none_or(|epoch| self.clone().settle(epoch));
                if guarded && (self.is_empty() || self.owner.as_ref() == Some(node)) {
                    // The name may have been registered again, even several times.
                    self.exact &= !self.is_empty();
                    self.save(node, *digest);
                }
            }
            Op::Claim { node } | Op::Take { node } => {
                self.epoch = self.epoch.next();
                self.owner = Some(node.to_owned());
            }
            Op::Release { epoch } => {
                if self.settle(*epoch) {
                    self.owner = None;
                }
            }
            Op::Remove => *self = self.removed(),
            Op::Load => {}
        }
        Ret::Unknown
    }

    fn is_valid_step(&mut self, op: &Op, ret: &Ret) -> bool {
        match (op, ret) {
            (Op::Save { node, digest, if_version, epoch: wanted }, Ret::Saved { version, epoch }) => {
                let valid = if_version.is_none_or(|version| version == self.head)
                    && wanted.is_none_or(|wanted| wanted == *epoch)
                    && version.0 == self.head.0 + 1
                    && self.settle(*epoch)
                    && (self.is_empty() || self.owner.as_ref() == Some(node));
                self.save(node, *digest);
                valid
            }
            (Op::Load, Ret::Loaded { version, epoch, digest, owner }) => {
                !self.is_empty()
                    && self.head == *version
                    && self.digest == Some(*digest)
                    && self.is_owned_by(owner.as_ref())
                    && self.settle(*epoch)
            }
            (Op::Take { node }, Ret::Taken { epoch }) => !self.is_empty() && self.claim(node, *epoch),
            (Op::Claim { node }, Ret::Claimed { head, epoch }) => self.head == *head && self.claim(node, *epoch),
            (Op::Release { epoch }, Ret::Done) => {
                let valid = self.is_empty() || self.owner.is_some();
                self.owner = None;
                valid && self.settle(*epoch)
            }
            (Op::Remove, Ret::Done) => {
                *self = self.removed();
                true
            }
            (_, Ret::Absent) => self.is_empty(),
            _ => false,
        }
    }
}

/// Converts the calls to the model's terms. Returns `None` if a retry came so late, or reached another node, that it
/// may have been executed as a new request.
fn modelled(calls: &[&Call], history: &History) -> Option<Vec<Modelled>> {
    let first_asked = history.first_asked();
    let mut known: Vec<Modelled> = Vec::new();
    let mut requests = Vec::new();
    for call in calls {
        let Some(op) = op_of(call) else { continue };
        // The machine's disks were replaced during the call, so the previous node may have executed it too.
        if *call.replied_by() != call.node || history.doubled.contains(&call.request) {
            return None;
        }
        let mut end = match call.result() {
            Reply::Refused(_) => continue,
            Reply::Unknown => None,
            reply => match (&call.reply, ret_of(reply)) {
                (Some((at, _)), Some(ret)) => Some((*at, ret)),
                _ => continue,
            },
        };
        let mut load = None;
        if let (Op::Take { .. }, Some((at, Ret::Loaded { epoch, .. }))) = (&op, &end) {
            let taken = Some((*at, Ret::Taken { epoch: *epoch }));
            load = std::mem::replace(&mut end, taken);
        }
        let begin = first_asked.of(call);
        // A clock jump can expire replies during a call, so the call's own retries may have executed it twice.
        if let Some((at, _)) = &call.reply
            && !begin.is_remembered_at(*at)
            && !matches!(op, Op::Load)
        {
            return None;
        }
        let index = requests.iter().position(|request| *request == Some(call.request));
        // A retry is the same call for as long as the reply is remembered.
        if let Some(earlier) = index.and_then(|index| known.get(index)) {
            let ended = call.reply.as_ref().map_or(call.asked, |(at, _)| *at);
            if !earlier.begin.is_remembered_at(ended) {
                return None;
            }
        }
        match index {
            Some(index) => match known.get_mut(index) {
                // A request that found nothing may succeed when it is retried.
                Some(earlier) if matches!(earlier.end, None | Some((_, Ret::Absent))) => {
                    earlier.end = end.or(earlier.end.take());
                }
                _ => load = None,
            },
            None => {
                requests.push(Some(call.request));
                known.push(Modelled { op, begin, end });
            }
        }
        if load.is_some() {
            requests.push(None);
            known.push(Modelled { op: Op::Load, begin, end: load });
        }
    }
    // A read without a reply carries no information.
    known.retain(|call| call.end.is_some() || !matches!(call.op, Op::Load));
    Some(known)
}

fn op_of(call: &Call) -> Option<Op> {
    let node = machine_of(&call.node).to_owned();
    Some(match call.ask {
        Ask::Save { digest, if_version, epoch, .. } => Op::Save { node, digest, if_version, epoch },
        Ask::Load { version: None, claim: true, .. } => Op::Take { node },
        Ask::Load { version: None, stale: false, .. } => Op::Load,
        Ask::Claim => Op::Claim { node },
        Ask::Release { epoch } => Op::Release { epoch },
        Ask::Remove { version: None } => Op::Remove,
        // These requests change neither the newest version nor the owner.
        Ask::Load { .. } | Ask::Remove { .. } | Ask::Pin { .. } | Ask::Unpin { .. } => return None,
    })
}

fn ret_of(reply: &Reply) -> Option<Ret> {
    Some(match reply {
        Reply::Saved { version, epoch, .. } => Ret::Saved { version: *version, epoch: *epoch },
        Reply::Loaded { version, epoch, digest, owner, .. } => Ret::Loaded {
            version: *version,
            epoch: *epoch,
            digest: *digest,
            owner: owner.as_ref().map(|owner| machine_of(owner).to_owned()),
        },
        Reply::Claimed { epoch, head, .. } => Ret::Claimed { head: head.unwrap_or(Version::NONE), epoch: *epoch },
        Reply::Done => Ret::Done,
        Reply::Absent => Ret::Absent,
        Reply::Refused(_) | Reply::Unknown => return None,
    })
}

fn is_linearizable(calls: &[Modelled], drained: &Arc<BTreeSet<String>>) -> bool {
    let mut tester = LinearizabilityTester::new(Model::new(drained.clone()));
    // The tester models sequential threads, so assign each call to a thread that is idle at its start.
    let mut busy: Vec<Option<Moment>> = Vec::new();
    let mut events = Vec::new();
    let mut order: Vec<&Modelled> = calls.iter().collect();
    order.sort_by_key(|call| call.begin);
    for call in order {
        let free = busy.iter().position(|until| until.is_some_and(|until| until < call.begin));
        let thread = free.unwrap_or(busy.len());
        if free.is_none() {
            busy.push(None);
        }
        if let Some(until) = busy.get_mut(thread) {
            *until = call.end.as_ref().map(|(at, _)| *at);
        }
        events.push((call.begin, 0, thread, call));
        if let Some((at, _)) = &call.end {
            events.push((*at, 1, thread, call));
        }
    }
    // At equal times, order starts before ends, so that the calls count as concurrent.
    events.sort_by_key(|(at, ends, thread, _)| (*at, *ends, *thread));
    for (_, ends, thread, call) in events {
        let fed = match (ends, &call.end) {
            (0, _) => tester.on_invoke(thread, call.op.clone()).map(drop),
            (_, Some((_, ret))) => tester.on_return(thread, ret.clone()).map(drop),
            _ => Ok(()),
        };
        if fed.is_err() {
            return false;
        }
    }
    tester.is_consistent()
}

#[cfg(test)]
mod tests;
