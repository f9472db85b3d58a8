//! All configuration keys and their defaults.

/// A configuration key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfigKey {
    /// Full name, as `section.key`.
    pub name: &'static str,
    /// Default value as text, or `None` if the key is required. [`ConfigKey::about`] describes the meaning of an empty
    /// default.
    pub default: Option<&'static str>,
    /// One-line description, as a noun phrase.
    pub about: &'static str,
}

impl ConfigKey {
    /// Returns the name of the environment variable that sets the key.
    pub fn variable(&self) -> String {
        format!("CAIRN_{}", self.name.replace('.', "_").to_uppercase())
    }
}

const fn key(name: &'static str, default: Option<&'static str>, about: &'static str) -> ConfigKey {
    ConfigKey { name, default, about }
}

/// All keys, in the order of the example file.
pub const KEYS: &[ConfigKey] = &[
    key("node.name", None, "the node's name, unique in the cluster"),
    key(
        "node.role",
        Some("executor"),
        "\"executor\" to run applications, \"storage\" to only hold copies, or \"witness\" to only vote",
    ),
    key("node.zone", Some(""), "the failure domain; by default one zone per node"),
    key("node.dir", None, "the data directory, relative to the configuration file"),
    key("node.capacity", Some(""), "the space for copies, in bytes; by default the size of the file system"),
    key("node.advertise", Some(""), "the host at which others reach this node; by default the host of listen.*"),
    key("listen.rpc", Some("127.0.0.1:7420"), "the address of the service"),
    key("listen.data", Some("127.0.0.1:7421"), "the address of the data plane"),
    key("listen.http", Some("127.0.0.1:7422"), "the HTTP address for health checks and metrics"),
    key("listen.unix", Some("cairnd.sock"), "the service's Unix socket, relative to node.dir; \"\" for none"),
    key("listen.insecure", Some("false"), "true to create an open cluster, and to let it listen beyond loopback"),
    key("cluster.secret_file", Some(""), "a file with a secret that all nodes share, in place of invitations"),
    key("http.names", Some("false"), "true to show the names of segments to other machines over HTTP"),
    key("log.level", Some("info"), "off, error, warn, info, debug or trace; or directives"),
    key("log.format", Some("text"), "\"text\" or \"json\""),
    key("log.audit", Some("false"), "true to log each change and each refusal with its caller"),
    key("raft.heartbeat", Some("150ms"), "the interval between the leader's heartbeats"),
    key("raft.election_min", Some("600ms"), "the minimum election time-out"),
    key("raft.election_max", Some("1200ms"), "the maximum election time-out"),
    key("raft.snapshot_every", Some("20000"), "the number of log entries between metadata snapshots"),
    key("repair.after", Some("10m"), "the total of a node's recent outages after which its copies and its vote move"),
    key("repair.transfers", Some("2"), "the maximum number of concurrent repair transfers to a node"),
    key("repair.rate", Some("32MiB"), "the maximum rate of repairs to this node, in bytes per second"),
    key("repair.scrub_every", Some("7d"), "the period in which every copy on this node is verified once"),
    key("repair.scrub_rate", Some("32MiB"), "the maximum rate of scrubbing, in bytes per second"),
    key("global.url", Some(""), "the URL of global storage: file://, s3://, gs:// or az://; none by default"),
    key("global.archive", Some("background"), "the versions to upload: always, background, every:K or never"),
    key("global.layout", Some("plain"), "the form of the uploads: \"plain\", \"history\" or \"both\""),
    key("global.key", Some(""), "the key file that encrypts histories, or \"none\""),
    key("global.every", Some("10s"), "the shortest time between two uploads to a history"),
    key("global.retain_within", Some(""), "the age up to which a history keeps each version; 24h for a new one"),
    key("global.retain_daily", Some(""), "the number of days of which a history keeps one version; 7 for a new one"),
    key(
        "global.rate",
        Some("64MiB"),
        "the maximum rate of uploads, in bytes per second; without histories, only of those in the background",
    ),
    key("global.transfers", Some("2"), "the maximum number of concurrent background uploads"),
    key("global.stop_timeout", Some("15s"), "the longest time for which a stopping node continues its uploads"),
    key("global.sweep_every", Some("1h"), "the interval between scans for unreferenced objects"),
    key("global.backup_every", Some("1h"), "the interval between metadata backups to global storage"),
    key("global.backups", Some("24"), "the number of metadata backups to keep"),
    key("limits.transfers", Some("64"), "the maximum number of concurrent transfers in each direction"),
    key("limits.connections", Some("4096"), "the maximum number of connections per port; about 40 KiB each"),
    key("limits.reserve", Some("64MiB"), "the disk space that saves leave free, in bytes"),
    key("limits.metadata", Some("1GiB"), "the growth of the metadata that stops named keys, in bytes"),
    key("limits.idle", Some("15s"), "the time without progress after which a transfer is aborted"),
    key("limits.handshake", Some("5s"), "the time-out for connecting, including the handshake"),
    key("limits.down_after", Some("3s"), "the time without a heartbeat reply before a node is marked down"),
];
