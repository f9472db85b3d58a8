//! Leads the UDP clients of an address to a new container.
//!
//! The kernel applies a published port only to the first packet of a flow. A client that has sent to the address before the
//! container started would get no reply until it pauses. Docker deletes such flows itself, and Podman 4 does not.

use std::net::IpAddr;

use cairn_client_terminal::programs::on_path;
use cairn_client_terminal::report::Report;

use crate::tool::Tool;
use crate::workload::{Kind, Workload};

const CONNTRACK: &str = "conntrack";

fn keeps_flows(workload: &Workload) -> bool {
    matches!(&workload.kind, Kind::Container(run) if run.engine.0.program.ends_with("podman") && run.may_publish_udp())
}

/// Checks that [`forget`] can work.
pub(crate) fn check(workload: &Workload) -> Result<(), Report> {
    if keeps_flows(workload) && on_path(CONNTRACK).is_none() {
        let message = "UDP clients cannot follow the address of a Podman container without conntrack";
        return Err(Report::invalid(message, "install the package conntrack, or conntrack-tools"));
    }
    Ok(())
}

/// Deletes the UDP flows to an address.
pub(crate) async fn forget(workload: &Workload, address: IpAddr) {
    if let Err(report) = check(workload) {
        tracing::warn!("{}", report.message);
    } else if keeps_flows(workload) {
        // The call fails if there is no such flow.
        let _ =
            Tool::new(CONNTRACK).with(["--delete", "--proto", "udp", "--orig-dst", &address.to_string()]).run().await;
    }
}
