//! The types of `cairn-store` that appear in the signatures of `cairn-client`.

use std::hash::Hash;
use std::str::FromStr;

use cairn_store::archive::{Policy, PolicyError};
use cairn_store::digest::{Digest, Mismatch};
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId, TierId};
use cairn_store::meta::{Backup, BackupError, Change, Phase, RestoreStep, Source};
use cairn_store::name::{InvalidName, Name};
use cairn_store::node::{InvalidNodeName, NodeName, Profile, Role};
use cairn_store::segment::{Ack, CopyState, Epoch, Kind, Receipt, Version};
use cairn_store::time::{LogTime, WallTime};
use uuid::Uuid;

use crate::{error, shown, value};

/// Requires that `T` can be a map key.
fn key<T: Ord + Hash>() {}

fn traits() {
    value::<(Policy, Digest, Name, NodeName, Profile, Role)>();
    value::<(ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId, TierId)>();
    value::<(Ack, CopyState, Epoch, Kind, Receipt, Version, LogTime, WallTime)>();
    value::<(Change, Phase, RestoreStep, Source)>();
    key::<(Digest, Name, NodeName, Epoch, Version, LogTime)>();
    key::<(ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId, TierId)>();
    error::<PolicyError>();
    error::<Mismatch>();
    error::<BackupError>();
    error::<InvalidName>();
    error::<InvalidNodeName>();
    shown::<Policy>();
    shown::<Digest>();
    shown::<Name>();
    shown::<NodeName>();
    shown::<Role>();
    shown::<ClusterId>();
    shown::<CopyId>();
    shown::<Incarnation>();
    shown::<NodeId>();
    shown::<RequestId>();
    shown::<SegmentId>();
    shown::<TierId>();
    shown::<Ack>();
    shown::<CopyState>();
    shown::<Epoch>();
    shown::<Kind>();
    shown::<Version>();
    shown::<LogTime>();
}

fn copied<T: Copy>(value: &T) -> T {
    *value
}

/// Checks that these types are `Copy`.
fn copies(policy: &Policy, digest: &Digest, id: &RequestId, version: &Version, epoch: &Epoch, change: &Change) {
    let _: (Policy, Digest, RequestId) = (copied(policy), copied(digest), copied(id));
    let _: (Version, Epoch, Change) = (copied(version), copied(epoch), copied(change));
}

fn names(text: &str) -> Result<(), Box<dyn std::error::Error>> {
    let name: Name = text.parse()?;
    let _: &str = Name::as_str(&name);
    let _: usize = Name::MAX_BYTES;
    let _: Result<(), InvalidName> = Name::check_prefix(text);
    match Name::from_str(text) {
        Ok(_) => {}
        Err(InvalidName::Empty | InvalidName::EmptyPart) => {}
        Err(InvalidName::TooLong(bytes)) => {
            let _: usize = bytes;
        }
        Err(InvalidName::BadStart(part)) => {
            let _: String = part;
        }
        Err(InvalidName::BadCharacter(character)) => {
            let _: char = character;
        }
    }
    let node: NodeName = text.parse()?;
    let _: &str = NodeName::as_str(&node);
    let _: Result<NodeName, InvalidNodeName> = NodeName::try_from(text.to_owned());
    let _: String = node.into();
    Ok(())
}

fn ids(uuid: Uuid, text: &str) -> Result<(), uuid::Error> {
    let (ClusterId(_), CopyId(_), Incarnation(_)) = (ClusterId(uuid), CopyId(uuid), Incarnation(uuid));
    let (SegmentId(_), TierId(_), NodeId(number)) = (SegmentId(uuid), TierId(uuid), NodeId(1));
    let _: u64 = number;
    let request: RequestId = text.parse()?;
    let _: RequestId = RequestId::step(&request, "of the same request");
    let _: (ClusterId, CopyId, Incarnation) = (text.parse()?, text.parse()?, text.parse()?);
    let _: (SegmentId, TierId) = (text.parse()?, text.parse()?);
    Ok(())
}

fn versions() {
    let (Version(version), Epoch(epoch)) = (Version::NONE, Epoch::default());
    let _: (u64, u64) = (version, epoch);
    let _: (Version, Epoch) = (Version::next(Version(1)), Epoch::next(Epoch(1)));
    let _: (Epoch, u64) = (Epoch::next_generation(Epoch(1)), Epoch::generation(Epoch(1)));
    let _: bool = Epoch::begins_generation(Epoch(1));
    let _: (u64, u64) = (LogTime(1).0, WallTime(1).0);
    let _: LogTime = LogTime::after(LogTime(1), std::time::Duration::ZERO);
}

fn digests(bytes: &[u8], mismatch: Mismatch) -> Result<(), Box<dyn std::error::Error>> {
    let digest: Digest = Digest::of(bytes);
    let _: [u8; 32] = digest.0;
    let _: Digest = digest.to_string().parse()?;
    match mismatch {
        Mismatch::Block(index) => {
            let _: u64 = index;
        }
        Mismatch::Table => {}
    }
    Ok(())
}

fn policies(policy: Policy) -> Result<bool, PolicyError> {
    match policy {
        Policy::Never | Policy::Background | Policy::Always => {}
        Policy::Every(nth) => {
            let _: u32 = nth;
        }
    }
    let parsed: Policy = "every:5".parse()?;
    Ok(Policy::is_sound(parsed) && Policy::wants(policy, Version(5), Version(6)))
}

fn words(kind: Kind, ack: Ack, state: CopyState, role: Role, change: Change, phase: Phase) {
    match kind {
        Kind::File | Kind::Tree => {}
    }
    match ack {
        Ack::All | Ack::Quorum | Ack::One | Ack::Local | Ack::Global => {}
    }
    let _: u8 = Ack::needed(ack, 2);
    match state {
        CopyState::Durable | CopyState::Corrupt | CopyState::Missing => {}
    }
    match role {
        Role::Executor | Role::Storage => {}
    }
    match change {
        Change::Created | Change::Version | Change::Owner | Change::Copies => {}
        Change::Pinned | Change::Unpinned | Change::Removed | Change::Lapsed => {}
    }
    match phase {
        Phase::Loading | Phase::Adopting | Phase::Over => {}
    }
    let _: (Kind, Ack, Role) = (Kind::default(), Ack::default(), Role::default());
}

fn records(name: NodeName, copy: CopyId, cluster: ClusterId) -> (Profile, Receipt, Source) {
    let profile = Profile {
        name,
        role: Role::Storage,
        zone: "a".to_owned(),
        rpc: "127.0.0.1:7420".to_owned(),
        data: "127.0.0.1:7421".to_owned(),
        http: "127.0.0.1:7422".to_owned(),
        capacity: 1 << 30,
    };
    let receipt = Receipt { copy, node: NodeId(1), until: LogTime(1) };
    (profile, receipt, Source { cluster, revision: 1 })
}

/// The state in a backup and the segments in its steps are internal: programs pass them on unchanged.
fn backups(backup: &Backup, file: &mut dyn std::io::Read) -> Result<(), BackupError> {
    let _: WallTime = backup.taken;
    let _: Option<Source> = Backup::source(backup);
    for record in Backup::records(backup) {
        let _: Option<Vec<u8>> = record.ok();
    }
    for step in Backup::steps(backup).into_iter().flatten() {
        match step {
            RestoreStep::Begin { source, ancestors, floor } => {
                let _: (Source, Vec<ClusterId>, Epoch) = (source, ancestors, floor);
            }
            RestoreStep::Segments { source, segments } => {
                let _: (Source, usize) = (source, segments.len());
            }
            RestoreStep::Archives { source, archives } => {
                let _: (Source, usize) = (source, archives.len());
            }
            RestoreStep::End { source } => {
                let _: Source = source;
            }
        }
    }
    match Backup::read(file) {
        Ok(_) => Ok(()),
        Err(BackupError::Io(error)) => Err(error.into()),
        Err(BackupError::Newer(version)) => Err(BackupError::Newer(u16::max(version, 1))),
        Err(BackupError::Damaged(why)) => Err(BackupError::Damaged(String::clone(&why))),
        Err(error @ (BackupError::Stranger | BackupError::NotFounded)) => Err(error),
    }
}
