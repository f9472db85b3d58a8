//! Backups: a state as a file, from which a new cluster can be restored (R12). The file is a header record followed
//! by the records of a snapshot.
//!
//! A backup holds names, versions and digests. The bytes of copies stay in the nodes' segment files. A restore takes
//! over the segments and the clients' keys. The nodes of the source cluster are only invited to join.

use std::io::{self, Read};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::{Grant, KeyKind, PublicKey, Rights};
use crate::archive::Archive;
use crate::attributes::Attributes;
use crate::id::{ClusterId, SegmentId};
use crate::level::Level;
use crate::meta::command::{Command, Kept, Rejection, Source};
use crate::meta::snapshot::SnapshotError;
use crate::meta::state::{ANCESTORS_MAX, Access, State};
use crate::record::{self, RecordError};
use crate::segment::{Epoch, Segment, Version};
use crate::steering::Rules;
use crate::time::WallTime;

/// The kind of a backup's first record.
pub const BACKUP_KIND: record::Kind = record::Kind { tag: *b"BACK", version: 1 };

/// Maximum bytes of segments in one [`Command::Readmit`]. A single larger segment is sent on its own.
pub const READMIT_BYTES: usize = 48 << 10;

/// One step of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// [`Command::Restore`].
    Begin {
        /// The state that is being restored.
        source: Source,
        /// The ancestors of the source cluster.
        ancestors: Vec<ClusterId>,
        /// An epoch above all that the source cluster issued.
        floor: Epoch,
    },
    /// [`Command::Readmit`].
    Segments {
        /// The state that is being restored.
        source: Source,
        /// A batch of its segments.
        segments: Vec<Segment>,
    },
    /// [`Command::Restored`].
    End {
        /// The state that is being restored.
        source: Source,
    },
    /// [`Command::Refile`].
    Archives {
        /// The state that is being restored.
        source: Source,
        /// A batch of its segments' archives.
        archives: Vec<(SegmentId, Archive)>,
    },
}

impl From<RestoreStep> for Command {
    fn from(step: RestoreStep) -> Self {
        match step {
            RestoreStep::Begin { source, ancestors, floor } => Self::Restore { source, ancestors, floor },
            RestoreStep::Segments { source, segments } => Self::Readmit { source, segments },
            RestoreStep::Archives { source, archives } => Self::Refile { source, archives },
            RestoreStep::End { source } => Self::Restored { source },
        }
    }
}

/// A cluster's metadata at one point in time.
#[derive(Clone, Debug, PartialEq)]
pub struct Backup {
    /// Time of the backup, for display only.
    pub taken: WallTime,
    /// The metadata.
    pub state: State,
}

#[derive(Serialize, Deserialize)]
struct Head {
    taken: WallTime,
}

/// Reason why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Reading failed.
    #[error("the backup cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file is not a backup.
    #[error("this is not a backup of a cluster's metadata")]
    Stranger,
    /// A newer release wrote the backup. The value is the version of its header or of one of its snapshot records.
    #[error("the backup has a record of version {0}, which this build cannot read: a newer release wrote it")]
    Newer(u16),
    /// The backup is corrupt or truncated.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// The backup was taken before the cluster was created.
    #[error("the backup comes from a node that was never in a cluster")]
    NotFounded,
}

impl From<RecordError> for BackupError {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Version { found, known } if found > known => Self::Newer(found),
            RecordError::Kind { .. } => Self::Stranger,
            error => Self::Damaged(error.to_string()),
        }
    }
}

impl From<SnapshotError> for BackupError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Io(error) => Self::Io(error),
            SnapshotError::Record(RecordError::Version { found, known }) if found > known => Self::Newer(found),
            error => Self::Damaged(error.to_string()),
        }
    }
}

impl Backup {
    /// Returns the backup as encoded records, [at the lowest level](Backup::at_lowest_level) that holds it.
    pub fn records(&self) -> impl Iterator<Item = Result<Vec<u8>, RecordError>> + Send + use<> {
        let head = record::encode(BACKUP_KIND, &Head { taken: self.taken });
        std::iter::once(head).chain(self.at_lowest_level().state.records())
    }

    /// Returns the backup at the lowest level that keeps everything that a restore uses, so that older releases can
    /// read it.
    #[must_use]
    pub fn at_lowest_level(&self) -> Self {
        let second = Self { taken: self.taken, state: self.lowered_to(Level::SECOND) };
        if second.fits_first_level() { self.at_first_level() } else { second }
    }

    /// Returns the state with at most this level, and without the records since level 4. Of those, a restore uses only
    /// the safety pins, which become labels.
    fn lowered_to(&self, level: Level) -> State {
        let (uploads, measured, applications, inherited_mib, logs, cursors, outages) = Default::default();
        State {
            level: self.state.level.min(level),
            uploads,
            measured,
            applications,
            inherited_mib,
            logs,
            cursors,
            outages,
            first_files: Default::default(),
            ..self.state.with_safety_pins_as_labels()
        }
    }

    /// Returns whether [`Backup::at_first_level`] keeps everything that a restore uses.
    fn fits_first_level(&self) -> bool {
        let Access { is_closed, grants, .. } = &self.state.access;
        !is_closed && grants.is_empty() && self.state.attributes.is_empty() && self.kept_batches().next().is_none()
    }

    /// Returns the backup in a form that every release can read: without keys, attributes, rules and the labels of
    /// versions.
    #[must_use]
    pub fn at_first_level(&self) -> Self {
        let mut state = State { access: Access::default(), ..self.lowered_to(Level::FIRST) };
        state.attributes.clear();
        state.labels.clear();
        state.steering.clear();
        for (id, answer) in &self.state.answers {
            // Release 0.1.0 cannot decode this reply.
            if let Err(Rejection::Key(_) | Rejection::Steer(_)) = answer.reply {
                state.answers.remove(id);
                state.answers_by_expiry.remove(&(answer.until, *id));
            }
        }
        Self { taken: self.taken, state }
    }

    /// Returns the keys to restore, in batches: those of clients, and an invitation for each member. The invitation
    /// is the member's operator key, which is in its data directory.
    pub fn key_batches(&self) -> impl Iterator<Item = Vec<(PublicKey, Grant)>> + Send + use<> {
        let Access { is_closed, cluster_key, nodes, grants, .. } = &self.state.access;
        let regular = grants.iter().filter(|(_, grant)| grant.kind == KeyKind::Regular);
        let members = nodes.iter().filter(|(node, _)| *is_closed && self.state.members.contains_key(*node));
        let invitations = members.filter_map(|(node, keys)| {
            let name = format!("former-node-{}", node.0).parse().ok()?;
            let (rights, kind) = (Rights::to_join(), KeyKind::Invitation);
            Some((keys.operator, Grant { name, rights, pin: (*cluster_key)?, span: None, expires: None, kind }))
        });
        let all: Vec<_> = regular.map(|(key, grant)| (*key, Grant::clone(grant))).chain(invitations).collect();
        batches(all.into_iter())
    }

    /// Returns the attributes to restore, in batches.
    pub fn attribute_batches(&self) -> impl Iterator<Item = Vec<(SegmentId, Version, Attributes)>> + Send + use<> {
        let all = self.state.attributes.clone().into_iter();
        batches(all.map(|((id, version), attributes)| (id, version, Arc::unwrap_or_clone(attributes))))
    }

    /// Returns the rules and the labels of versions to restore, in batches. Maintenance is left out: the restored
    /// segments have no owner, so no node could claim them.
    pub fn kept_batches(&self) -> impl Iterator<Item = Vec<(SegmentId, Kept)>> + Send + use<> {
        let State { steering, labels, .. } = self.state.with_safety_pins_as_labels();
        let rules =
            steering.into_iter().map(|(id, steering)| (id, Rules { maintenance: false, ..steering.rules.clone() }));
        let rules = rules.filter(|(_, rules)| *rules != Rules::default()).map(|(id, rules)| (id, Kept::Rules(rules)));
        let labels = labels
            .into_iter()
            .map(|((id, version), labels)| (id, Kept::Labels(version, Arc::unwrap_or_clone(labels))));
        batches(rules.chain(labels))
    }

    /// Reads a whole backup, to the end of `source`.
    ///
    /// # Errors
    /// See [`BackupError`]. A truncated backup counts as damaged.
    pub fn read(source: &mut dyn Read) -> Result<Self, BackupError> {
        let mut bytes = vec![0; record::HEADER_BYTES];
        source.read_exact(&mut bytes).map_err(header_error)?;
        let header = bytes.first_chunk().ok_or(BackupError::Stranger)?;
        let length = record::body_len(BACKUP_KIND, header)?;
        bytes.resize(record::HEADER_BYTES + length, 0);
        source.read_exact(bytes.get_mut(record::HEADER_BYTES..).unwrap_or_default()).map_err(header_error)?;
        let (Head { taken }, _) = record::decode(BACKUP_KIND, &bytes)?;
        let state = State::read(source)?;
        if state.cluster.is_none() { Err(BackupError::NotFounded) } else { Ok(Self { taken, state }) }
    }

    /// Returns the cluster and revision of the backup, or `None` if the cluster had not been created.
    pub fn source(&self) -> Option<Source> {
        self.state.cluster.map(|cluster| Source { cluster, revision: self.state.revision })
    }

    /// Returns the steps of a restore in order, or `None` if the cluster had not been created. Each step is
    /// idempotent.
    pub fn steps(&self) -> Option<impl Iterator<Item = RestoreStep> + Send + use<>> {
        let source = self.source()?;
        // Ids sort by age. The oldest ancestors make room for the source, so that there can always be another restore.
        let newest =
            self.state.origin.iter().flat_map(|origin| origin.ancestors.iter().rev().take(ANCESTORS_MAX - 1));
        let ancestors = newest.rev().copied().collect();
        let first = RestoreStep::Begin { source, ancestors, floor: self.floor() };
        let readmit = batches(self.restorable()).map(move |segments| RestoreStep::Segments { source, segments });
        let refile = batches(self.archived()).map(move |archives| RestoreStep::Archives { source, archives });
        Some(std::iter::once(first).chain(readmit).chain(refile).chain([RestoreStep::End { source }]))
    }

    /// Returns an epoch above all that the cluster ever issued.
    fn floor(&self) -> Epoch {
        let State { segments, epochs, floor, origin, .. } = &self.state;
        let given = segments.values().map(|segment| segment.epoch).chain(epochs.values().copied());
        given
            .chain([*floor])
            .chain(origin.iter().map(|origin| origin.floor))
            .max()
            .unwrap_or_default()
            .next_generation()
    }

    /// Returns the archives of the segments that have a version.
    fn archived(&self) -> impl Iterator<Item = (SegmentId, Archive)> + Send + use<> {
        let State { segments, archives, .. } = self.state.clone();
        let archives = archives
            .into_iter()
            .filter(move |(id, _)| segments.get(id).is_some_and(|segment| !segment.versions.is_empty()));
        archives.map(|(id, archive)| (id, archive.without_ended()))
    }

    /// Returns the segments that have a version. A name without a version is not restored.
    fn restorable(&self) -> impl Iterator<Item = Segment> + Send + use<> {
        let kept = self.state.segments.clone().into_iter().map(|(_, segment)| segment);
        kept.filter(|segment| !segment.versions.is_empty()).map(|segment: Arc<Segment>| segment.without_holders())
    }
}

/// Groups items into batches of at most [`READMIT_BYTES`], each with at least one item.
fn batches<T: Serialize>(all: impl Iterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    let mut all = all.peekable();
    std::iter::from_fn(move || {
        all.peek()?;
        let (mut some, mut bytes) = (Vec::new(), 0);
        while let Some(next) = all.next_if(|next| some.is_empty() || bytes + size_of(next) <= READMIT_BYTES) {
            bytes += size_of(&next);
            some.push(next);
        }
        Some(some)
    })
}

fn size_of(what: &impl Serialize) -> usize {
    use bincode::Options;
    let size = record::bincode_options().serialized_size(what);
    size.ok().and_then(|size| usize::try_from(size).ok()).unwrap_or(usize::MAX)
}

/// Maps a read error in the header. A file that ends within the header is not a backup.
fn header_error(error: io::Error) -> BackupError {
    if error.kind() == io::ErrorKind::UnexpectedEof { BackupError::Stranger } else { error.into() }
}
