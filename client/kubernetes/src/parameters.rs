//! Parses the parameters of a storage class, which are also the attributes of its volumes.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

pub(crate) use crate::agent::spec::Parameters;
use crate::agent::spec::Restore;
use cairn_client_host::args::{Every, PAUSE_MAX, PAUSE_MIN};
use cairn_client_protocol::input::duration;
use cairn_store::lease::LEASE_MAX;
use cairn_store::segment::{KEEP_MAX, REPLICAS_MAX};
use nix::mount::MsFlags;

/// The attribute that lets a volume start empty if its name has no version.
pub(crate) const CREATE: &str = "create";
pub(crate) const RESTORE: &str = "restore";
const KNOWN: &str = "every, replicas, keep, keepWithin, keepHourly, keepDaily, keepDeleted, lease, capture, sync, \
                     restore, enforceSize, exclude and pauseMax";
/// Shortest lease. The fence needs a tenth of it, and an election half.
const LEASE_MIN: Duration = Duration::from_secs(5);

/// The entries of `mountOptions` that a bind mount can have.
const MOUNT_OPTIONS: [(&str, MsFlags); 5] = [
    ("ro", MsFlags::MS_RDONLY),
    ("noatime", MsFlags::MS_NOATIME),
    ("nodev", MsFlags::MS_NODEV),
    ("noexec", MsFlags::MS_NOEXEC),
    ("nosuid", MsFlags::MS_NOSUID),
];

/// Returns the flags for the `mountOptions` of a class or a volume, or a message that names the wrong one.
pub(crate) fn mount_flags(options: &[String]) -> Result<MsFlags, String> {
    let flag = |option: &String| {
        let known = || MOUNT_OPTIONS.map(|(name, _)| name).join(", ");
        let found = MOUNT_OPTIONS.iter().find(|(name, _)| name == option).map(|(_, flag)| *flag);
        found.ok_or_else(|| format!("{option:?} is not offered in mountOptions; use only {}", known()))
    };
    options.iter().map(flag).collect()
}

/// Returns the parameters, or a message that names the wrong one. Skips the keys that Kubernetes adds.
pub(crate) fn parse(given: &BTreeMap<String, String>) -> Result<Parameters, String> {
    let mut parameters = Parameters::default();
    for (key, value) in given.iter().filter(|(key, _)| !key.contains("kubernetes.io/") && !key.contains("k8s.io/")) {
        set(&mut parameters, key, value).map_err(|why| format!("invalid parameter {key}: {value:?}: {why}"))?;
    }
    for (key, needs_mount) in [("sync", parameters.is_synced), ("enforceSize", parameters.enforces_size)] {
        if needs_mount && given.contains_key("capture") && !parameters.has_mount {
            return Err(format!("the parameter {key} implies capture: mount; omit capture"));
        }
        parameters.has_mount |= needs_mount;
    }
    if parameters.is_synced && parameters.replicas == Some(0) {
        return Err("the parameter sync needs a copy on another node; omit replicas".into());
    }
    Ok(parameters)
}

/// Returns a warning for each period that may not mean what its author thinks, such as `6m`.
pub(crate) fn readings(given: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    let reading = |key| Some(format!("the parameter {key}: {}", duration::reading(given.get(key)?)?));
    ["keepWithin", "keepDeleted"].into_iter().filter_map(reading)
}

fn set(parameters: &mut Parameters, key: &str, value: &str) -> Result<(), String> {
    match key {
        "every" => parameters.every = value.parse::<Every>()?.0,
        "replicas" => parameters.replicas = Some(number(value, 0..=REPLICAS_MAX)?),
        "keep" => parameters.keep = Some(number(value, 1..=KEEP_MAX)?),
        "keepWithin" => parameters.retention.within = Some(duration::parse(value)?),
        "keepDeleted" => parameters.keep_deleted = Some(duration::parse(value)?),
        "keepHourly" => parameters.retention.hourly = number(value, 0..=KEEP_MAX)?,
        "keepDaily" => parameters.retention.daily = number(value, 0..=KEEP_MAX)?,
        "lease" => parameters.lease = duration::within(value, LEASE_MIN..=LEASE_MAX)?,
        "pauseMax" => parameters.pause_max = duration::within(value, PAUSE_MIN..=PAUSE_MAX)?,
        "capture" => parameters.has_mount = is_first(value, ["mount", "pause"])?,
        "sync" => parameters.is_synced = is_first(value, ["true", "false"])?,
        "enforceSize" => parameters.enforces_size = is_first(value, ["true", "false"])?,
        "exclude" => {
            parameters.exclude = value.split(',').map(|pattern| pattern.trim().into()).collect();
            parameters.selection()?;
        }
        RESTORE => {
            parameters.restore =
                Some(if is_first(value, ["auto", "confirm"])? { Restore::Auto } else { Restore::Confirm })
        }
        CREATE => parameters.may_create = is_first(value, ["true", "false"])?,
        _ => return Err(format!("the known parameters are {KNOWN}")),
    }
    Ok(())
}

fn number<T: FromStr + PartialOrd + Display>(text: &str, range: RangeInclusive<T>) -> Result<T, String> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("expected a number from {} to {}", range.start(), range.end()))
}

fn is_first(text: &str, [first, second]: [&str; 2]) -> Result<bool, String> {
    if text == first || text == second { Ok(text == first) } else { Err(format!("expected {first:?} or {second:?}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Parameters, String> {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        parse(&pairs.map(|(key, value)| (key.into(), value.into())).collect())
    }

    #[test]
    fn parameters_override_the_defaults() {
        assert_eq!(parsed("csi.storage.k8s.io/pod.name=db-0 capture=pause"), Ok(Parameters::default()));
        let all = parsed("every=never replicas=1 keep=9 keepDaily=7 lease=1m sync=true create=true").unwrap();
        assert_eq!((all.every, all.replicas, all.keep, all.retention.daily), (None, Some(1), Some(9), 7));
        assert!(all.lease.as_secs() == 60 && all.is_synced && all.has_mount && all.may_create);
        assert_eq!(parsed("exclude=*.log,cache/").unwrap().exclude, ["*.log", "cache/"]);
    }

    #[test]
    fn wrong_parameter_is_named_with_its_remedy() {
        for (text, expected) in [
            ("interval=1s", "interval: \"1s\": the known parameters are every,"),
            ("every=1ms", "from 100ms to"),
            ("replicas=-1", "from 0 to 16"),
            ("keep=0", "from 1 to 1024"),
            ("lease=1s", "from 5s to 1h"),
            ("capture=closed", "\"mount\" or \"pause\""),
            ("exclude=cache/,../other", "a path inside the directory"),
            ("sync=yes", "\"true\" or \"false\""),
            ("sync=true capture=pause", "omit capture"),
            ("enforceSize=true capture=pause", "enforceSize implies"),
            ("sync=true replicas=0", "omit replicas"),
        ] {
            let message = parsed(text).unwrap_err();
            assert!(message.contains(expected), "{text}: {message}");
        }
    }
}
