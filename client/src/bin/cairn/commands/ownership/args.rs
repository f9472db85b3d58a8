//! Arguments of `cairn claim`, `cairn renew` and `cairn release`.

use std::time::Duration;

use cairn_client_protocol::request_id;
use cairn_client_terminal::values::{epoch, lease};
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::segment::Epoch;

#[derive(Debug, clap::Args)]
pub(crate) struct ClaimArgs {
    /// Name of the segment.
    pub(crate) name: Name,
    /// Lease duration, 1s to 1h. Other nodes cannot claim the name until the lease expires.
    #[arg(long, value_name = "TIME", value_parser = lease)]
    pub(crate) lease: Option<Duration>,
    /// Claim only if E is the current epoch. If several nodes pass the same epoch, only the first succeeds.
    #[arg(long, allow_negative_numbers = true, value_name = "E", value_parser = epoch)]
    pub(crate) if_epoch: Option<Epoch>,
    /// Request id: a UUID or a text of at most 255 bytes. A retry with the same id returns the same result.
    #[arg(long, value_name = "ID", value_parser = request_id::id_of)]
    pub(crate) request_id: Option<RequestId>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RenewArgs {
    /// Name of the segment.
    pub(crate) name: Name,
    /// Epoch in which the lease is held.
    #[arg(long, allow_negative_numbers = true, value_name = "E", value_parser = epoch)]
    pub(crate) epoch: Epoch,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReleaseArgs {
    /// Name of the segment.
    pub(crate) name: Name,
    /// Epoch of the ownership to give up.
    #[arg(long, allow_negative_numbers = true, value_name = "E", value_parser = epoch)]
    pub(crate) epoch: Epoch,
}
