//! Adds a checksum to the writes of an S3 store once that has demanded one, as Amazon does under Object Lock.
//!
//! No write has one before that, because some compatible stores reject the header.

use std::sync::OnceLock;

use async_trait::async_trait;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error, MultipartId, ObjectStore, PutMode, PutPayload, PutResult, Result};

use super::error::is_about_checksum;

/// The writes to an S3 store.
pub(super) struct Checksums {
    /// The client with the user's options.
    configured: AmazonS3,
    builder: AmazonS3Builder,
    /// The client that adds SHA-256, once the store has demanded a checksum.
    adapted: OnceLock<AmazonS3>,
}

impl Checksums {
    /// Wraps a client that `builder` has built.
    pub(super) fn new(configured: AmazonS3, builder: AmazonS3Builder) -> Self {
        Self { configured, builder, adapted: OnceLock::new() }
    }

    /// Writes an object in one request, or in two if the store refuses the first for its lack of a checksum.
    pub(super) async fn put(&self, path: &Path, payload: PutPayload, mode: PutMode) -> Result<PutResult> {
        let may_adapt = self.may_adapt();
        match self.client().put_opts(path, payload.clone(), mode.clone().into()).await {
            Err(error) if may_adapt && is_about_checksum(&error) => {
                self.adapt()?.put_opts(path, payload, mode.into()).await
            }
            done => done,
        }
    }

    fn client(&self) -> &AmazonS3 {
        self.adapted.get().unwrap_or(&self.configured)
    }

    fn has_own_choice(&self) -> bool {
        self.builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_some()
    }

    fn may_adapt(&self) -> bool {
        self.adapted.get().is_none() && !self.has_own_choice()
    }

    fn adapt(&self) -> Result<&AmazonS3> {
        if let Some(adapted) = self.adapted.get() {
            return Ok(adapted);
        }
        let adapted = self.builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
        tracing::info!("global storage requires checksums; writes now have SHA-256");
        Ok(self.adapted.get_or_init(|| adapted))
    }
}

#[async_trait]
impl MultipartStore for Checksums {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        self.client().create_multipart(path).await
    }

    /// An upload names its algorithm at its start. If the store refuses a part for its checksum, the upload is therefore
    /// aborted and reported as missing, so that the caller begins another.
    async fn put_part(&self, path: &Path, id: &MultipartId, nth: usize, data: PutPayload) -> Result<PartId> {
        match self.client().put_part(path, id, nth, data).await {
            Err(error) if is_about_checksum(&error) => {
                let client = if self.has_own_choice() { &self.configured } else { self.adapt()? };
                // A lifecycle rule deletes the upload if this request fails.
                let _ = client.abort_multipart(path, id).await;
                Err(Error::NotFound { path: path.to_string(), source: error.into() })
            }
            done => done,
        }
    }

    async fn complete_multipart(&self, path: &Path, id: &MultipartId, parts: Vec<PartId>) -> Result<PutResult> {
        self.client().complete_multipart(path, id, parts).await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.client().abort_multipart(path, id).await
    }
}
