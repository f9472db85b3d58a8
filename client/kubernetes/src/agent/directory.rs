//! A volume's directory on its host.
//!
//! ```text
//! spec.json            exists while the volume is staged
//! data/                the state, with the agent's mark and any `data.replaced` beside it
//! cached               exists while `data` is only a saved state, kept for a pod that returns
//! pods/KEY.published   a pod that uses the volume
//! pods/KEY.evicted     a pod that must be deleted
//! guard                the gate: exists while the volume may be published
//! guard.error          a guard's last error, until the plugin has reported it
//! ```
//!
//! A fence waits for no lock. It removes `guard` before it lists the pods, and the plugin
//! checks `guard` again after it has recorded and mounted a pod. One of the two therefore notices the other.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_files::excluded::Excluded;
use cairn_client_files::{replaced, tree};
use cairn_client_guard::gate::Gate;
use cairn_client_host::state::read_mark_of;
use cairn_store::name::Name;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::spec::Spec;

const SPEC: &str = "spec.json";
const DATA: &str = "data";
const TRASH: &str = ".data.cairn-deleted";
const CACHED: &str = "cached";
const PODS: &str = "pods";
const GUARD: &str = "guard";
const GUARD_ERROR: &str = "guard.error";
const PUBLISHED: &str = "published";
const EVICTED: &str = "evicted";
/// Number of characters of a name, and of a hash, in a file name.
const NAME_CHARS_MAX: usize = 128;
const HASH_CHARS: usize = 16;
/// The errors of a file system that has shut down, turned read-only, become corrupt or lost its device.
const DISK_FAILURES: [i32; 5] = [libc::EIO, libc::EROFS, libc::EUCLEAN, libc::ENODEV, libc::ENXIO];

/// A pod to which a volume is published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pod {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    /// The path from which the kubelet mounts the volume into the pod's containers.
    pub(crate) target: PathBuf,
    #[serde(skip)]
    pub(crate) is_evicted: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct VolumeDir(PathBuf);

impl VolumeDir {
    pub(crate) fn at(path: PathBuf) -> Self {
        Self(path)
    }

    pub(crate) fn of(volumes: &Path, name: &Name) -> Self {
        let plain = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' };
        let readable: String = name.as_str().chars().take(NAME_CHARS_MAX).map(plain).collect();
        Self(volumes.join(format!("{readable}-{}", hash(name.as_str().as_bytes()))))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.0.join(DATA)
    }

    pub(crate) fn spec(&self) -> io::Result<Spec> {
        Ok(serde_json::from_slice(&fs::read(self.0.join(SPEC))?)?)
    }

    pub(crate) fn is_staged(&self) -> bool {
        self.0.join(SPEC).try_exists().unwrap_or(true)
    }

    /// Returns the error of a disk from which the volume can no longer be saved. A full disk has not failed.
    pub(crate) fn disk_failure(&self) -> Option<io::Error> {
        let error = File::options().write(true).open(self.0.join(SPEC)).err()?;
        DISK_FAILURES.contains(&error.raw_os_error()?).then_some(error)
    }

    pub(crate) fn set_staged(&self, spec: &Spec) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.0.join(PODS))?;
        self.write(&self.0.join(SPEC), spec)?;
        self.0.ancestors().take(2).try_for_each(|dir| File::open(dir)?.sync_all())
    }

    pub(crate) fn set_unstaged(&self) -> io::Result<()> {
        unless_missing(fs::remove_file(self.0.join(SPEC)))
    }

    pub(crate) fn set_cached(&self, is_cached: bool) -> io::Result<()> {
        let path = self.0.join(CACHED);
        if is_cached { File::create(path).map(drop) } else { unless_missing(fs::remove_file(path)) }?;
        File::open(&self.0)?.sync_all()
    }

    /// Returns the time since the volume has left, if its saved files are still here.
    pub(crate) fn cached_for(&self) -> Option<Duration> {
        Some(self.0.join(CACHED).metadata().ok()?.modified().ok()?.elapsed().unwrap_or(Duration::MAX))
    }

    pub(crate) fn delete_data(&self) -> io::Result<()> {
        self.empty_trash()?;
        Excluded::discard(&self.data())?;
        self.move_data_to_trash()?;
        self.empty_trash()
    }

    /// The next agent must never find a part of the state, even after a power failure.
    pub(crate) fn move_data_to_trash(&self) -> io::Result<()> {
        unless_missing(fs::rename(self.data(), self.0.join(TRASH)))?;
        self.set_cached(false)
    }

    pub(crate) fn empty_trash(&self) -> io::Result<()> {
        unless_missing(tree::remove(&self.0.join(TRASH)))
    }

    /// Returns whether only the mark of an earlier agent is left.
    pub(crate) fn is_vacant(&self) -> io::Result<bool> {
        let entries = fs::read_dir(&self.0)?.collect::<io::Result<Vec<_>>>()?;
        let has_data = entries.iter().any(|entry| entry.file_name().as_bytes().starts_with(DATA.as_bytes()));
        Ok(!has_data && !self.is_staged() && self.pods()?.is_empty())
    }

    /// Returns the volume's name and the path of its files that were moved aside, if there are any.
    pub(crate) fn moved_aside(&self) -> Option<(Name, PathBuf)> {
        let path = replaced::copies(&self.data()).pop()?;
        Some((read_mark_of(&self.data())?.name, path))
    }

    pub(crate) fn pods(&self) -> io::Result<Vec<Pod>> {
        let mut pods = Vec::new();
        for entry in fs::read_dir(self.0.join(PODS))? {
            let path = entry?.path();
            // The pod may have been evicted or unpublished since it was listed.
            for ending in [PUBLISHED, EVICTED] {
                if let Some(bytes) = unless_missing(fs::read(path.with_extension(ending)).map(Some))? {
                    pods.push(Pod { is_evicted: ending == EVICTED, ..serde_json::from_slice(&bytes)? });
                    break;
                }
            }
        }
        Ok(pods)
    }

    pub(crate) fn add_pod(&self, pod: &Pod) -> io::Result<()> {
        self.write(&self.record(&pod.target, PUBLISHED), pod)
    }

    pub(crate) fn evict(&self, pod: &Pod) -> io::Result<()> {
        unless_missing(fs::rename(self.record(&pod.target, PUBLISHED), self.record(&pod.target, EVICTED)))
    }

    pub(crate) fn remove_pod(&self, target: &Path) -> io::Result<()> {
        [PUBLISHED, EVICTED]
            .iter()
            .try_for_each(|ending| unless_missing(fs::remove_file(self.record(target, ending))))
    }

    fn record(&self, target: &Path, ending: &str) -> PathBuf {
        self.0.join(PODS).join(hash(target.as_os_str().as_bytes())).with_extension(ending)
    }

    pub(crate) fn gate(&self) -> Gate {
        Gate(self.0.join(GUARD))
    }

    pub(super) fn record_guard_error(&self, error: &io::Error) {
        // The plugin notices a failed disk by itself.
        let _ = self.write(&self.0.join(GUARD_ERROR), &error.to_string());
    }

    pub(crate) fn take_guard_error(&self) -> Option<String> {
        let path = self.0.join(GUARD_ERROR);
        let bytes = fs::read(&path).ok()?;
        fs::remove_file(path).ok().and(serde_json::from_slice(&bytes).ok())
    }

    fn write(&self, path: &Path, record: &impl Serialize) -> io::Result<()> {
        let mut draft = NamedTempFile::new_in(&self.0)?;
        draft.write_all(&serde_json::to_vec(record)?)?;
        draft.as_file().sync_all()?;
        draft.persist(path)?;
        Ok(())
    }
}

fn hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex().chars().take(HASH_CHARS).collect()
}

/// Replaces the error for a missing file with the default value.
pub(crate) fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staged(volumes: &Path) -> VolumeDir {
        let spec = Spec { name: "a/b".parse().unwrap(), parameters: Default::default() };
        let dir = VolumeDir::of(volumes, &spec.name);
        dir.set_staged(&spec).unwrap();
        assert_eq!(dir.spec().unwrap(), spec);
        dir
    }

    #[test]
    fn error_of_a_guard_is_reported_once() {
        let volumes = tempfile::tempdir().unwrap();
        let dir = staged(volumes.path());
        dir.record_guard_error(&io::Error::other("why"));
        assert_eq!([dir.take_guard_error(), dir.take_guard_error()], [Some("why".into()), None]);
    }

    #[test]
    fn directory_is_vacant_only_without_pods_and_files_that_were_set_aside() {
        let volumes = tempfile::tempdir().unwrap();
        let dir = staged(volumes.path());
        let pod =
            Pod { namespace: "n".into(), name: "p".into(), uid: "u".into(), target: "/t".into(), is_evicted: false };
        dir.add_pod(&pod).unwrap();
        dir.evict(&pod).unwrap();
        dir.set_unstaged().unwrap();
        assert!(dir.pods().unwrap()[0].is_evicted && !dir.is_vacant().unwrap());
        dir.remove_pod(&pod.target).unwrap();
        dir.evict(&pod).unwrap();
        assert!(dir.is_vacant().unwrap());
        fs::create_dir(dir.path().join("data.replaced")).unwrap();
        assert!(!dir.is_vacant().unwrap());
    }
}
