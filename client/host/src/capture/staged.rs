//! A version of the state that is ready to be saved.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use cairn_client_agent::host::StagedState;
use cairn_client_files::source::SourceFile;
use cairn_client_files::tree::describe_file;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::spool::{SpoolFile, Spooled};
use cairn_store::attributes::Attributes;
use cairn_store::commit_log::RECORD_BYTES_MAX;
use cairn_store::digest::Digest;
use cairn_store::disk::open_regular;
use cairn_store::segment::Kind;
use tokio::task::spawn_blocking;

/// The bytes of a version or of a patch.
#[derive(Debug)]
pub(crate) enum Content {
    /// A file in the spool. It is removed on drop.
    Spooled(Spooled),
    Memory(Arc<[u8]>),
}

impl Content {
    /// Returns the bytes, if they fit into a record of a commit log. Blocks.
    pub(super) fn into_record(self) -> Option<Arc<[u8]>> {
        let mut file = match &self {
            Self::Memory(bytes) => return Some(Arc::clone(bytes)),
            Self::Spooled(spooled) => open_regular(spooled.path()).ok()?,
        };
        let length = Some(file.metadata().ok()?.len()).filter(|length| *length <= RECORD_BYTES_MAX)?;
        let mut bytes = vec![0; usize::try_from(length).ok()?];
        file.read_exact(&mut bytes).ok()?;
        Some(bytes.into())
    }
}

/// A version of the state.
#[derive(Debug)]
pub(crate) struct Staged {
    pub(crate) content: Content,
    /// The size of the version, in bytes.
    pub(crate) size: u64,
    pub(crate) kind: Kind,
    /// The attributes of a single file.
    pub(crate) attributes: Option<Attributes>,
    /// Warnings about what is not saved.
    pub(crate) warnings: Vec<String>,
    /// The digest of the newest version, if the content is a patch of it.
    pub(crate) parent: Option<Digest>,
    /// Whether that patch changes nothing.
    pub(crate) is_unchanged: bool,
    /// The number of the cut in its series, if a patch can follow it.
    pub(crate) number: Option<u64>,
}

impl Staged {
    pub(crate) fn new(
        file: SpoolFile,
        kind: Kind,
        attributes: Option<Attributes>,
        warnings: Vec<String>,
    ) -> Result<Self, Fault> {
        let size = file.file().metadata().map_err(|error| FileFault::new("read", file.path(), &error))?.len();
        let spooled = if kind == Kind::Tree { file.commit_tree() } else { file.commit() };
        Ok(Self::whole(Content::Spooled(spooled), size, kind, attributes, warnings))
    }

    pub(super) fn whole(
        content: Content,
        size: u64,
        kind: Kind,
        attributes: Option<Attributes>,
        warnings: Vec<String>,
    ) -> Self {
        Self { content, size, kind, attributes, warnings, parent: None, is_unchanged: false, number: None }
    }

    /// Gives the copy of a single file the attributes of the file at `path`, if there is one. A snapshot command
    /// creates its output with another mode and owner than the application needs.
    pub(crate) async fn with_attributes_of(mut self, path: &Path) -> Result<Self, Fault> {
        let path = path.to_owned();
        let replaced = spawn_blocking(move || {
            if let (Kind::File, Ok(original)) = (self.kind, SourceFile::open_no_follow(&path)) {
                self.attributes = Some(describe_file(original.file(), &path, &mut self.warnings)?);
            }
            Ok(self)
        });
        replaced.await.unwrap_or_else(|error| Err(FileFault::other(format!("cannot read the state: {error}")).into()))
    }
}

impl StagedState for Staged {
    fn kind(&self) -> Kind {
        self.kind
    }

    fn size(&self) -> u64 {
        self.size
    }

    fn attributes(&self) -> Option<&Attributes> {
        self.attributes.as_ref()
    }

    async fn digest(&self) -> Option<Digest> {
        if self.parent.is_some() {
            return self.parent.filter(|_| self.is_unchanged);
        }
        let path = match &self.content {
            Content::Spooled(spooled) => spooled.path().to_owned(),
            Content::Memory(bytes) => return Some(Digest::of(bytes)),
        };
        let hashed = spawn_blocking(move || {
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(open_regular(&path).ok()?).ok()?;
            Some(Digest(hasher.finalize().into()))
        });
        hashed.await.ok()?
    }
}
