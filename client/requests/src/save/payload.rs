//! Chooses whether an application's bytes travel in the request or through the spool.

use std::io::{Cursor, Read};

use cairn_client_protocol::api::file::INLINE_BYTES_MAX;
use cairn_client_protocol::fault::Fault;
use cairn_store::segment::Kind;

use super::{InMemory, SaveOptions, SaveOutcome, Source};
use crate::connection::Client;

/// The content or the patch file, as a request takes it.
#[derive(Debug)]
pub enum Payload {
    /// Bytes that go through the spool.
    Files(Source),
    /// Bytes that fit into a request.
    Memory(InMemory),
}

impl Payload {
    /// Joins the header of a patch file, which is empty for a whole version, and the data.
    pub fn of(header: Vec<u8>, data: Vec<u8>) -> Self {
        if header.len() + data.len() > INLINE_BYTES_MAX {
            return Self::Files(Source::stream(Cursor::new(header).chain(Cursor::new(data))));
        }
        Self::Memory(InMemory { kind: Kind::File, bytes: [header, data].concat().into(), spool_file: None })
    }
}

impl Client {
    /// Works like [`Client::save_version`], for either kind of payload.
    pub async fn save_payload(&self, options: SaveOptions<Payload>) -> Result<SaveOutcome, Fault> {
        match options.with_source(()) {
            (options, Payload::Files(source)) => self.save_version(options.map_source(|()| source)).await,
            (options, Payload::Memory(bytes)) => self.save_from_memory(options.map_source(|()| bytes)).await,
        }
    }
}
