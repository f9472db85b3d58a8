//! `cairnd own-address`: prints this machine's address on the route to a cluster, for `cairn-setup`.

use crate::args::ClusterArgs;
use crate::commands::join::Target;
use crate::failure::{Failure, USAGE};
use crate::{output, route};

pub(crate) fn run(args: &ClusterArgs) -> Result<(), Failure> {
    let seeds = Target::of(args)?.seeds;
    if seeds.is_empty() {
        return Err(Failure::new("the cluster's address is unknown").exit(USAGE).hint("pass --token or --seed"));
    }
    output::line(&route::address_towards_any(&seeds)?.to_string());
    Ok(())
}
