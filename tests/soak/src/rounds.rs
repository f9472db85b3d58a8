//! The loop for temporary faults: repeats one kind of fault on one cluster.

use std::time::{Duration, Instant};

use cairn_store::node::NodeName;
use cairn_tests::site::Site;

use crate::args::{RoundArgs, is_over};
use crate::ground::Ground;
use crate::load::{Load, Workload};
use crate::report::note;
use crate::terms::Terms;

/// A cluster under load, into which each round injects a fault.
pub(crate) struct Rounds<'a> {
    pub(crate) ground: &'a mut Ground,
    pub(crate) site: Site,
    pub(crate) terms: Terms,
    load: Load,
}

impl<'a> Rounds<'a> {
    pub(crate) fn begin(ground: &'a mut Ground, site: Site) -> anyhow::Result<Self> {
        let load = ground.load(&site, Workload::default())?;
        Ok(Self { ground, site, terms: Terms::default(), load })
    }

    /// Runs all rounds, with an audit every `audit_every` rounds and after the last.
    pub(crate) fn run(
        mut self,
        args: &RoundArgs,
        mut round: impl FnMut(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        for number in 1..=args.rounds {
            if is_over(args.seconds, begun.elapsed()) {
                break;
            }
            self.work(300, 1500)?;
            round(&mut self)?;
            self.ground.count("rounds", 1);
            if number % args.audit_every == 0 || number == args.rounds {
                note(&format!("{number} rounds"));
                self.ground.audit(&mut self.site, &self.load)?;
            }
        }
        let Self { ground, mut site, terms, load } = self;
        ground.finish(&mut site, load)?;
        ground.checker.wrong.extend(terms.wrong);
        Ok(())
    }

    /// Lets the clients run for a random time between `least` and `most` milliseconds.
    pub(crate) fn work(&mut self, least: u64, most: u64) -> anyhow::Result<()> {
        let span = Duration::from_millis(self.ground.chance.between(least, most));
        self.terms.watch(self.ground, &self.site, span)
    }

    /// Picks the node for a fault: the leader half of the time, otherwise a random node.
    pub(crate) fn victim(&mut self) -> anyhow::Result<usize> {
        let leader: Option<NodeName> = self.terms.poll_leader(&self.site)?;
        match leader.filter(|_| self.ground.chance.percent(50)) {
            Some(leader) => {
                self.ground.count("rounds that targeted the leader", 1);
                self.site.index(&leader)
            }
            None => Ok(usize::try_from(self.ground.chance.below(self.site.hosts.len() as u64))?),
        }
    }
}
