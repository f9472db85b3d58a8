//! The messages of CSI 1 and of the kubelet's plugin registration, with only the fields that the plugin uses.

use std::collections::BTreeMap;

use prost::Message;

/// `STAGE_UNSTAGE_VOLUME`, `GET_VOLUME_STATS` and `SINGLE_NODE_MULTI_WRITER`.
pub(super) const NODE_CAPABILITIES: [i32; 3] = [1, 2, 5];
/// The access modes `SINGLE_NODE_WRITER`, `SINGLE_NODE_SINGLE_WRITER` and `SINGLE_NODE_MULTI_WRITER`.
pub(super) const SINGLE_NODE_WRITERS: [i32; 3] = [1, 6, 7];
/// The units of a [`Usage`].
pub(super) const BYTES: i32 = 1;
pub(super) const INODES: i32 = 2;

/// The attributes of a volume, and the kubelet's facts about the pod.
pub(super) type Context = BTreeMap<String, String>;

/// `pluginregistration.PluginInfo`
#[derive(Message)]
pub(super) struct Registration {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, tag = "3")]
    pub(super) endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) versions: Vec<String>,
}

#[derive(Message)]
pub(super) struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub(super) is_registered: bool,
    #[prost(string, tag = "2")]
    pub(super) error: String,
}

/// `GetPluginInfoResponse`
#[derive(Message)]
pub(super) struct PluginInfo {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) version: String,
}

/// `NodeGetInfoResponse`
#[derive(Message)]
pub(super) struct NodeInfo {
    #[prost(string, tag = "1")]
    pub(super) id: String,
}

/// `NodeGetCapabilitiesResponse`
#[derive(Message)]
pub(super) struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    pub(super) all: Vec<Capability>,
}

/// `NodeServiceCapability`
#[derive(Message)]
pub(super) struct Capability {
    #[prost(message, optional, tag = "1")]
    pub(super) rpc: Option<Kind>,
}

/// `NodeServiceCapability.RPC` and `VolumeCapability.AccessMode`
#[derive(Message)]
pub(super) struct Kind {
    #[prost(int32, tag = "1")]
    pub(super) number: i32,
}

#[derive(Message)]
pub(super) struct VolumeCapability {
    #[prost(message, optional, tag = "2")]
    pub(super) mount: Option<Mount>,
    #[prost(message, optional, tag = "3")]
    pub(super) access_mode: Option<Kind>,
}

/// `VolumeCapability.MountVolume`
#[derive(Message)]
pub(super) struct Mount {
    #[prost(string, repeated, tag = "2")]
    pub(super) options: Vec<String>,
}

/// `NodeStageVolumeRequest`
#[derive(Message)]
pub(super) struct Stage {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(message, optional, tag = "4")]
    pub(super) capability: Option<VolumeCapability>,
    #[prost(btree_map = "string, string", tag = "6")]
    pub(super) context: Context,
}

/// `NodePublishVolumeRequest`
#[derive(Message)]
pub(super) struct Publish {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "4")]
    pub(super) target: String,
    #[prost(message, optional, tag = "5")]
    pub(super) capability: Option<VolumeCapability>,
    #[prost(bool, tag = "6")]
    pub(super) is_read_only: bool,
    #[prost(btree_map = "string, string", tag = "8")]
    pub(super) context: Context,
}

/// `NodeUnpublishVolumeRequest`, `NodeUnstageVolumeRequest` and `NodeGetVolumeStatsRequest`
#[derive(Message)]
pub(super) struct VolumeAtPath {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) path: String,
}

/// `NodeGetVolumeStatsResponse`
#[derive(Message)]
pub(super) struct Stats {
    #[prost(message, repeated, tag = "1")]
    pub(super) usage: Vec<Usage>,
}

/// `VolumeUsage`
#[derive(Message)]
pub(super) struct Usage {
    #[prost(int64, tag = "1")]
    pub(super) available: i64,
    #[prost(int64, tag = "2")]
    pub(super) total: i64,
    #[prost(int64, tag = "3")]
    pub(super) used: i64,
    #[prost(int32, tag = "4")]
    pub(super) unit: i32,
}
