//! Request bodies whose checksums and preconditions are checked before their object becomes visible.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::StreamExt;
use s3s::checksum::ChecksumHasher;
use s3s::dto::{Checksum, StreamingBlob};
use s3s::{S3Error, S3ErrorCode, S3Result, StdError, s3_error};
use tokio::sync::OwnedMutexGuard;

/// Guard of a key lock.
type Held = OwnedMutexGuard<()>;

/// Preconditions that are checked just before an object becomes visible.
pub(crate) struct Gate {
    pub(crate) bucket: PathBuf,
    pub(crate) object: PathBuf,
    pub(crate) is_create: bool,
    pub(crate) lock: Arc<tokio::sync::Mutex<()>>,
}

impl Gate {
    /// Locks the key and checks the preconditions. Returns the guard if the write may proceed.
    async fn pass(self) -> Result<Held, S3Error> {
        let held = self.lock.lock_owned().await;
        if !self.bucket.is_dir() {
            return Err(s3_error!(NoSuchBucket));
        }
        if self.is_create && self.object.is_file() {
            return Err(s3_error!(PreconditionFailed, "the object exists"));
        }
        Ok(held)
    }
}

/// Result of reading a request body. On success it holds the key lock until the request is complete.
#[derive(Clone, Default)]
pub(crate) struct Outcome(Arc<Mutex<Option<Result<Held, S3Error>>>>);

impl Outcome {
    fn set(&self, ended: Result<Held, S3Error>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(ended);
    }

    /// Returns the error if the body was rejected, and otherwise `done`. Releases the key lock.
    pub(crate) fn or<T>(self, done: S3Result<T>) -> S3Result<T> {
        match self.0.lock().unwrap_or_else(PoisonError::into_inner).take() {
            Some(Err(refused)) => Err(refused),
            _ => done,
        }
    }
}

/// Wraps `body` so that it fails at its end if the checksum is wrong or `gate` rejects the write.
pub(crate) fn checked(body: StreamingBlob, wanted: Checksum, gate: Option<Gate>, outcome: &Outcome) -> StreamingBlob {
    let hasher = ChecksumHasher {
        crc32: wanted.checksum_crc32.as_ref().map(|_| Default::default()),
        crc32c: wanted.checksum_crc32c.as_ref().map(|_| Default::default()),
        sha1: wanted.checksum_sha1.as_ref().map(|_| Default::default()),
        sha256: wanted.checksum_sha256.as_ref().map(|_| Default::default()),
        crc64nvme: wanted.checksum_crc64nvme.as_ref().map(|_| Default::default()),
        ..ChecksumHasher::default()
    };
    let reading = Reading { body, hasher, wanted, gate, outcome: outcome.clone() };
    StreamingBlob::wrap(futures::stream::try_unfold(reading, Reading::next))
}

/// Alters the first byte of `body`.
pub(crate) fn flipped(body: StreamingBlob) -> StreamingBlob {
    let mut is_pending = true;
    StreamingBlob::wrap(body.map(move |piece| {
        let mut piece = piece.map_err(io::Error::other)?.to_vec();
        if let Some(byte) = piece.first_mut().filter(|_| is_pending) {
            *byte ^= 1;
            is_pending = false;
        }
        Ok::<_, io::Error>(Bytes::from(piece))
    }))
}

/// State of a body that is being checked.
struct Reading {
    body: StreamingBlob,
    hasher: ChecksumHasher,
    wanted: Checksum,
    gate: Option<Gate>,
    outcome: Outcome,
}

impl Reading {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        match self.body.next().await {
            Some(Ok(bytes)) => {
                self.hasher.update(&bytes);
                Ok(Some((bytes, self)))
            }
            Some(Err(error)) => {
                let refused = broken(&error);
                self.outcome.set(Err(refused));
                Err(io::Error::other(error))
            }
            None if self.hasher.finalize() != self.wanted => {
                self.outcome.set(Err(s3_error!(BadDigest)));
                Err(io::Error::other("the checksum is wrong"))
            }
            None => {
                let Some(gate) = self.gate else { return Ok(None) };
                let passed = gate.pass().await;
                let ended = if passed.is_ok() { Ok(None) } else { Err(io::Error::other("a precondition failed")) };
                self.outcome.set(passed);
                ended
            }
        }
    }
}

/// Returns the S3 error for a body that is incomplete or does not match its signed hash.
fn broken(error: &StdError) -> S3Error {
    if !error.to_string().contains("Sha256Mismatch") {
        return s3_error!(IncompleteBody);
    }
    let mut refused = S3Error::new(S3ErrorCode::Custom("XAmzContentSHA256Mismatch".into()));
    refused.set_status_code(hyper::StatusCode::BAD_REQUEST);
    refused
}
