//! A volume's directory on its host.
//!
//! ```text
//! spec.json            exists while the volume is staged
//! data/                the state, with the agent's mark and any `data.replaced` beside it
//! pods/KEY.published   a pod that uses the volume
//! pods/KEY.evicted     a pod that must be deleted
//! guard                exists while the volume may be published; the guard in charge has locked it
//! guard.error          a guard's last error, until the plugin has reported it
//! ```
//!
//! A fence waits for no lock. It removes `guard` before it lists the pods, and the plugin
//! checks `guard` again after it has recorded and mounted a pod. One of the two therefore notices the other.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use cairn_client_files::replaced;
use cairn_client_guard::lock::Lock;
use cairn_client_host::state::read_mark_of;
use cairn_client_protocol::lease::Moment;
use cairn_store::name::Name;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::spec::Spec;

const SPEC: &str = "spec.json";
const DATA: &str = "data";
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

/// The file `guard` of one run.
#[derive(Clone, Debug)]
pub(crate) struct GuardFile(Arc<File>);

impl GuardFile {
    /// Records when the pods must be fenced. As the file's modification time, it changes atomically and needs no space.
    pub(super) fn set_deadline(&self, deadline: Moment) -> io::Result<()> {
        self.0.set_modified(UNIX_EPOCH + deadline.since_boot())
    }
}

/// The guard that is in charge of a volume, compared with a given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InCharge {
    Same,
    Other,
    None,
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

    /// Puts the calling guard in charge, in place of any other.
    pub(super) fn take_charge(&self, deadline: Moment) -> io::Result<GuardFile> {
        let (file, draft) = NamedTempFile::new_in(&self.0)?.into_parts();
        file.lock()?;
        let guard = GuardFile(file.into());
        guard.set_deadline(deadline)?;
        draft.persist(self.0.join(GUARD))?;
        Ok(guard)
    }

    /// Returns the last deadline of the guard in charge, even if that guard is dead.
    pub(crate) fn deadline(&self) -> Option<Moment> {
        let recorded = fs::metadata(self.0.join(GUARD)).ok()?.modified().ok()?;
        recorded.duration_since(UNIX_EPOCH).ok().map(Moment::at)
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

    /// Forbids further publishing, until a guard takes charge.
    pub(super) fn close(&self) -> io::Result<()> {
        unless_missing(fs::remove_file(self.0.join(GUARD)))
    }

    /// Returns the file of the guard in charge, if that guard is alive.
    pub(crate) fn guard(&self) -> Option<GuardFile> {
        let path = self.0.join(GUARD);
        File::open(&path).ok().filter(|_| Lock::is_held(&path)).map(|file| GuardFile(file.into()))
    }

    pub(crate) fn in_charge(&self, guard: &GuardFile) -> InCharge {
        match (fs::metadata(self.0.join(GUARD)), guard.0.metadata()) {
            (Ok(current), Ok(given)) if current.ino() == given.ino() => InCharge::Same,
            (Ok(_), Ok(_)) => InCharge::Other,
            _ => InCharge::None,
        }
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
    fn guard_is_in_charge_until_it_is_replaced_or_dies_or_the_volume_is_closed() {
        let volumes = tempfile::tempdir().unwrap();
        let dir = staged(volumes.path());
        let first = dir.take_charge(Moment::now()).unwrap();
        let second = dir.take_charge(Moment::now()).unwrap();
        let seen = dir.guard().unwrap();
        assert_eq!([&first, &seen].map(|guard| dir.in_charge(guard)), [InCharge::Other, InCharge::Same]);
        second.0.unlock().unwrap();
        assert!(dir.guard().is_none());
        dir.close().unwrap();
        assert_eq!(dir.in_charge(&seen), InCharge::None);
    }

    #[test]
    fn deadline_and_error_of_the_guard_in_charge_outlive_it() {
        let volumes = tempfile::tempdir().unwrap();
        let dir = staged(volumes.path());
        let at = |seconds| Moment::at(std::time::Duration::from_secs(seconds));
        let replaced = dir.take_charge(at(1)).unwrap();
        assert_eq!(dir.deadline(), Some(at(1)));
        dir.take_charge(at(2)).unwrap().set_deadline(at(3)).unwrap();
        replaced.set_deadline(at(4)).unwrap();
        assert_eq!(dir.deadline(), Some(at(3)));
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
