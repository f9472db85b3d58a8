//! Reuse of a data directory in another cluster. The copies stay in place, and the rest of the former cluster's data
//! is moved aside.
//!
//! ```text
//! <dir>/former/<cluster>/     node.toml, log, snapshots, … unchanged
//!                metadata     the backup made from them
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::request_id::new_id;
use cairn_client_requests::backup::read_backup;
use cairn_node::cluster::identity::Identity;
use cairn_node::commit_log::offline::LoggedVersion;
use cairn_node::env::Clock;
use cairn_node::env::real::SystemClock;
use cairn_node::fsck::{Finding, newest_state};
use cairn_store::commit_log::LOG_PART_BYTES;
use cairn_store::disk::{FORMER, Found};
use cairn_store::id::{ClusterId, CopyId};
use cairn_store::meta::{Backup, Phase, State};
use serde::Serialize;

use crate::data_dir::relocate::relocate;
use crate::data_dir::role::ROLE_FILE;
use crate::data_dir::seed::SEED_FILE;
use crate::data_dir::{Folder, identity};
use crate::failure::{CORRUPT, Failure};
use crate::output::{self, Format};

/// Returns the newest backup under `former/`, left by an attempt that moved a node aside but may not have created the
/// new cluster.
pub(crate) fn left_behind(dir: &Path) -> Option<PathBuf> {
    let places = fs::read_dir(dir.join(FORMER)).ok()?.flatten();
    let mut backups: Vec<PathBuf> =
        places.map(|place| place.path().join("metadata")).filter(|path| path.exists()).collect();
    backups.sort_by_key(|path| fs::metadata(path).and_then(|about| about.modified()).ok());
    backups.pop()
}

/// Returns the former clusters whose data was moved aside in `dir`.
pub(crate) fn clusters(dir: &Path) -> Vec<ClusterId> {
    let places = fs::read_dir(dir.join(FORMER)).into_iter().flatten().flatten();
    places.filter_map(|place| place.file_name().to_str()?.parse().ok()).collect()
}

/// Entries to move aside, in order. The identity is last, so that repeating an interrupted command resumes it.
const PARTS: [&str; 10] = [
    "log",
    "snapshots",
    "catalogue",
    "quarantine",
    "log-begun",
    "joining",
    "removed",
    ROLE_FILE,
    SEED_FILE,
    "node.toml",
];
/// Maximum number of names for one entry, which a start between two attempts may have re-created.
const NAMES_PER_PART_MAX: u32 = 16;

/// Whether the state is empty and was never restored, or is only partly restored.
pub(crate) fn awaits_restore(backup: &Backup) -> bool {
    let state = &backup.state;
    state.phase() == Some(Phase::Loading) || (state.origin.is_none() && state.segments.is_empty())
}

/// Where `--adopt` has put the metadata of a former cluster.
#[derive(Serialize)]
pub(crate) struct SetAside {
    cluster: ClusterId,
    /// Directory with the node's log, snapshot and identity.
    dir: String,
    /// Path of the backup. `None` if the node had no usable metadata.
    backup: Option<String>,
}

/// The locked data directory of a node of a former cluster.
pub(crate) struct Former {
    dir: PathBuf,
    /// The node's identity in the former cluster.
    pub(crate) identity: Identity,
    /// Holds the lock.
    folder: Folder,
}

impl Former {
    /// Locks the directory of a stopped node. Returns `None` if it holds no node.
    pub(crate) fn of(dir: &Path) -> Result<Option<Self>, Failure> {
        let Some(identity) = identity(dir)? else { return Ok(None) };
        Ok(Some(Self { dir: dir.to_path_buf(), identity, folder: Folder::stopped(dir)? }))
    }

    /// Whether the node created a cluster but never ran, so that there is nothing to move aside.
    pub(crate) fn is_new(&self) -> Result<bool, Failure> {
        let begun = self.place().join("log").exists() || self.folder.disk.log_was_begun(self.identity.incarnation)?;
        Ok(self.identity.founder && !begun)
    }

    /// Counts the local copies whose version is unknown to `state`.
    pub(crate) fn unknown_copies(&self, state: &State) -> Result<u64, Failure> {
        let mut unknown = 0;
        self.folder.disk.survey(&mut |found| {
            if let Found::Copy(toc) = found {
                let known = state.segments.get(&toc.segment).is_some_and(|segment| toc.version <= segment.head);
                unknown += u64::from(!known && !state.gone.contains_key(&toc.segment));
            }
            Ok(())
        })?;
        Ok(unknown)
    }

    /// Returns the directory that the former cluster's data is moved to.
    pub(crate) fn place(&self) -> PathBuf {
        self.dir.join(FORMER).join(self.identity.cluster.to_string())
    }

    /// Returns the path of the metadata backup.
    pub(crate) fn backup(&self) -> PathBuf {
        self.place().join("metadata")
    }

    /// Returns the node's newest state and the term of its last entry. If an earlier attempt has already moved the
    /// log aside, returns that attempt's backup and no term.
    pub(crate) fn read_metadata(&self) -> Result<(Backup, Option<u64>), Failure> {
        if self.place().join("log").exists() && self.backup().exists() {
            return Ok((read_backup(&self.backup())?, None));
        }
        let mut bad: Option<Finding> = None;
        let newest = newest_state(&self.dir, &mut |finding| {
            if finding.bad && bad.is_none() {
                bad = Some(finding);
            }
        })?;
        if let Some(Finding { path, problem, .. }) = bad {
            return Err(Failure::new(format!("{path}: {problem}"))
                .exit(CORRUPT)
                .hint("recover on another node; nothing was changed. Run `cairnd fsck` to list all damage"));
        }
        let known = newest.filter(|(state, _)| state.cluster.is_some()).ok_or_else(|| {
            let message = format!("{} contains no segments: its node has never run", self.dir.display());
            Failure::local(ErrorKind::NotFound, message).hint("recover on another node; nothing was changed")
        });
        let (state, term) = known?;
        Ok((Backup { taken: SystemClock::default().wall(), state }, Some(term)))
    }

    /// Turns the commit logs on this node into versions of `state`. Returns a warning for each open log that is not
    /// here or is damaged. With `is_dry_run`, changes nothing.
    pub(crate) fn fold_logs(&self, state: &mut State, is_dry_run: bool) -> Result<Vec<String>, Failure> {
        let disk = &self.folder.disk;
        let found = disk.find_logs(LOG_PART_BYTES)?;
        let mut warnings = Vec::new();
        let own = found.iter().filter_map(|log| Some(log.last?.segment));
        for segment in own.chain(state.logs.keys().copied()).collect::<BTreeSet<_>>() {
            let keepers =
                state.logs.get(&segment).map_or_else(|| vec![self.identity.node], |log| log.keepers.clone());
            let open = state.open_log(segment).map(|log| log.id);
            let folded = LoggedVersion::open(disk, &found, state, segment).and_then(|version| {
                let Some(version) = version else { return Ok(()) };
                if !is_dry_run {
                    let now = SystemClock::default().wall();
                    version.commit(disk, state, self.identity.node, CopyId(new_id().0), now)?;
                }
                Ok(())
            });
            // The intact records of a shortened log are folded, but are not known to be all.
            let damage = found.iter().find(|log| open == Some(log.files.log)).and_then(|log| log.damage);
            let folded =
                folded.and(damage.map_or(Ok(()), |damage| Err(io::Error::new(ErrorKind::InvalidData, damage))));
            let (Err(error), Some(segment)) = (folded, state.segments.get(&segment)) else { continue };
            let name = &segment.name;
            if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) {
                return Err(Failure::io(format!("cannot store the newest writes of {name}"))(error));
            }
            let keepers: Vec<String> =
                keepers.iter().filter_map(|node| Some(state.name_of(*node)?.to_string())).collect();
            warnings.push(format!(
                "the last fsyncs of {name} may be only in a commit log on {}, and {error}: \
                 recover on one of those nodes, or run `cairnd export` there before it joins",
                keepers.join(", ")
            ));
        }
        Ok(warnings)
    }

    /// Writes the metadata backup durably.
    pub(crate) fn write_backup(&self, backup: &Backup) -> Result<(), Failure> {
        let (path, draft) = (self.backup(), self.place().join("metadata.tmp"));
        let written = || {
            self.make_place()?;
            let mut file = File::create(&draft)?;
            for record in backup.records() {
                file.write_all(&record.map_err(io::Error::other)?)?;
            }
            file.sync_all()?;
            fs::rename(&draft, &path)?;
            File::open(self.place())?.sync_all()
        };
        written().map_err(Failure::io(path.display()))
    }

    /// Durably moves everything aside except the copies and the spool. Entries that were moved earlier are kept.
    pub(crate) fn set_aside(&self) -> Result<PathBuf, Failure> {
        let place = self.place();
        let moved = || {
            self.make_place()?;
            for part in PARTS {
                let from = self.dir.join(part);
                if !from.exists() {
                    continue;
                }
                // An entry that a start re-created after an earlier attempt must not overwrite the original.
                let names =
                    std::iter::once(part.to_owned()).chain((1..NAMES_PER_PART_MAX).map(|n| format!("{part}.{n}")));
                let free = names.map(|name| place.join(name)).find(|to| !to.exists());
                relocate(&from, &free.ok_or(ErrorKind::AlreadyExists)?)?;
            }
            let disk = &self.folder.disk;
            let logs = disk.find_logs(LOG_PART_BYTES)?.into_iter().map(|found| found.files);
            for part in logs
                .flat_map(|files| (0..files.parts).map(move |number| disk.log_part(files.log, number)))
                .filter(|part| part.exists())
            {
                relocate(&part, &place.join(part.file_name().unwrap_or_default()))?;
            }
            Ok(())
        };
        moved().map_err(Failure::io(format!("cannot set {} aside", self.dir.display())))?;
        Ok(place)
    }

    /// Backs up the metadata and moves the former cluster's data aside. A failed backup is added to `warnings`.
    pub(crate) fn back_up_and_set_aside(
        &self,
        format: Format,
        warnings: &mut Vec<String>,
    ) -> Result<SetAside, Failure> {
        // This node may be the last one that has the metadata.
        let backup = match self.read_metadata() {
            // The node was waiting for a restore, and the older cluster's backup still exists.
            Ok((backup, _)) if awaits_restore(&backup) => None,
            Ok((mut backup, _)) => {
                // The new cluster adopts these copies, or lists them as unmatched.
                let unfolded =
                    self.fold_logs(&mut backup.state, false).unwrap_or_else(|failure| vec![failure.message]);
                output::warn(&unfolded, format);
                warnings.extend(unfolded);
                self.write_backup(&backup)?;
                Some(self.backup().display().to_string())
            }
            Err(error) => {
                let warning = [format!("cannot back up the former cluster's metadata: {}", error.message)];
                output::warn(&warning, format);
                warnings.extend(warning);
                None
            }
        };
        let (dir, cluster) = (self.set_aside()?.display().to_string(), self.identity.cluster);
        if format == Format::Table {
            output::line(&format!("the metadata of cluster {cluster} was moved to {dir}; its copies stay in place"));
        }
        Ok(SetAside { cluster, dir, backup })
    }

    fn make_place(&self) -> io::Result<()> {
        // The metadata may be that of a closed cluster.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(self.place())?;
        File::open(self.dir.join(FORMER))?.sync_all()?;
        File::open(&self.dir)?.sync_all()
    }
}
