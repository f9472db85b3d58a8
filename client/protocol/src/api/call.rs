//! The service that carries every request, and the table of all requests.
//!
//! Requests and replies are JSON documents: fields may be added but never changed, and unknown fields are ignored. A
//! node rejects an unknown name with an error that includes its program's version.

use std::time::Duration;

use cairn_store::steering::{Order, Rules};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::{self, Error, Progress};

/// The RPC service of a node. Connections to it start with an
/// [`Introduction`](crate::introduction::Introduction).
#[tarpc::service]
pub trait CairnJson {
    /// Executes the request with this name.
    async fn call(name: String, request: Value) -> Result<Value, Error>;
}

/// A request to a node.
pub trait Call: Serialize + DeserializeOwned + Send + Sync {
    /// The name that identifies the request on the wire.
    const NAME: &'static str;
    /// The type of the reply.
    type Reply: Serialize + DeserializeOwned + Send;

    /// Returns whether the request may change the cluster. Its outcome is then unknown if the reply is lost.
    fn is_mutating(&self) -> bool;
}

/// Passes the table of all requests to the macro `$then`, so that no dispatcher, pin or fuzzer can miss one.
///
/// A row has the request's path in [`api`], its name, its reply, and the function behind [`Call::is_mutating`].
#[doc(hidden)]
#[macro_export]
macro_rules! with_calls {
    ($then:ident) => {
        $then! {
            short::Greet => "hello" -> api::Hello, reads;

            // Segments
            file::Save => "save" -> Progress<api::Saved>, changes;
            file::Load => "load" -> Progress<api::Loaded>, |request| request.load.claim;
            file::ShowAttributes => "show_attributes" -> api::file::Recorded, reads;
            ListRequest => "list" -> Vec<api::SegmentSummary>, reads;
            apps::ListApps => "list_apps" -> api::apps::Apps, reads;
            short::ShowSegment => "show" -> api::SegmentDetail, reads;
            WatchRequest => "watch" -> api::Watched, reads;
            RemoveRequest => "remove" -> (), |remove| !remove.dry_run;
            short::RemoveIfNewest => "remove_if_newest" -> (), changes;
            PinRequest => "pin" -> (), changes;
            UnpinRequest => "unpin" -> (), changes;
            ClaimRequest => "claim" -> api::Claimed, changes;
            RenewRequest => "renew" -> Duration, changes;
            ReleaseRequest => "release" -> (), changes;

            // Agents
            agent::SendReport => "send_report" -> bool, changes;
            agent::ReviveLease => "revive_lease" -> Duration, changes;
            agent::CloseLog => "close_log" -> api::agent::ClosedLog, changes;
            agent::ShowSituation => "show_situation" -> api::agent::Situation, reads;
            agent::ShowFormerOwner => "show_former_owner" -> api::agent::FormerOwner, reads;

            // Histories in global storage
            history::TakeHistory => "take_history" -> Progress<api::history::Taking>, changes;
            history::ReadHistory => "read_history" -> Progress<()>, changes;
            history::ShowHistory => "show_history" -> api::history::HistoryStatus, reads;
            history::CheckStore => "check_store" -> Option<api::history::StoreTraits>, reads;
            history::ReleaseHistory => "release_history" -> Progress<()>, changes;
            history::RegisterNew => "register_new" -> (), changes;
            history::PurgeHistory => "purge_history" -> Progress<()>, changes;
            history::SetAlias => "set_alias" -> (), changes;
            history::ResolveAlias => "resolve_alias" -> Option<api::history::Resolved>, reads;
            history::ShowAlias => "show_alias" -> api::history::LastAlias, reads;
            history::RemoveIfUploaded => "remove_if_uploaded" -> bool, changes;
            history::FinishUploads => "finish_uploads" -> api::history::Missing, reads;

            // Rules and orders
            steer::ShowSteering => "show_steering" -> api::steer::Steered, reads;
            steer::SetRule => "set_rule" -> Rules, changes;
            steer::PostOrder => "post_order" -> api::steer::Posted, |post| !post.dry_run;
            steer::AdvanceOrder => "advance_order" -> Option<Order>, changes;
            steer::AwaitOrder => "await_order" -> Option<Order>, reads;
            steer::RollBack => "roll_back" -> Progress<api::Saved>, changes;

            // Members
            short::ListNodes => "list_nodes" -> Vec<api::NodeInfo>, reads;
            short::ListPeers => "list_peers" -> Vec<api::PeerInfo>, reads;
            short::ListRepairs => "list_repairs" -> api::Repairs, reads;
            short::ShowStatus => "show_status" -> api::ClusterStatus, reads;
            short::ShowGlobal => "show_global" -> api::GlobalOverview, reads;
            short::CheckHealth => "check_health" -> api::HealthReport, reads;
            short::CheckStop => "check_stop" -> api::Health, reads;
            short::SetDrain => "set_drain" -> (), changes;
            short::ShowDrain => "show_drain" -> api::Drain, reads;
            short::CheckRemoval => "check_removal" -> api::Removal, reads;
            RemoveNodeRequest => "remove_node" -> Progress<()>, changes;
            upgrade::CallBack => "call_back" -> Option<String>, reads;
            upgrade::Join => "join" -> api::upgrade::Admitted, changes;
            upgrade::ShowUpgrade => "show_upgrade" -> api::upgrade::Upgrade, reads;
            upgrade::ShowLevel => "show_level" -> cairn_store::level::Level, reads;
            upgrade::FinishUpgrade => "finish_upgrade" -> api::upgrade::Upgrade, changes;

            // Recovery
            RestoreRequest => "restore" -> (), changes;
            file::RestoreAttributes => "restore_attributes" -> (), changes;
            steer::RestoreKept => "restore_kept" -> (), changes;
            access::RestoreKeys => "restore_keys" -> (), changes;
            short::CountSkipped => "count_skipped" -> u64, reads;
            short::ShowRecovery => "show_recovery" -> Option<api::Recovery>, reads;
            short::EndRecovery => "end_recovery" -> (), changes;

            // Keys
            access::AddKey => "add_key" -> api::access::Issued, changes;
            access::RenewKey => "renew_key" -> api::access::Issued, changes;
            access::RemoveKey => "remove_key" -> (), changes;
            access::ShowAccess => "show_access" -> api::access::Access, reads;
            access::Close => "close" -> api::access::Access, changes;
            access::Rotate => "rotate" -> api::access::Access, changes;
            access::IsClosed => "is_closed" -> bool, reads;
        }
    };
}

macro_rules! implement {
    ($($($request:ident)::+ => $name:literal -> $reply:ty, $is_mutating:expr;)*) => {$(
        impl Call for api::$($request)::+ {
            const NAME: &'static str = $name;
            type Reply = $reply;

            fn is_mutating(&self) -> bool {
                let is_mutating: fn(&Self) -> bool = $is_mutating;
                is_mutating(self)
            }
        }
    )*};
}

with_calls!(implement);

fn reads<C>(_: &C) -> bool {
    false
}

fn changes<C>(_: &C) -> bool {
    true
}
