//! Takes, reads, releases and purges a name's history in global storage.

use std::time::Duration;

use cairn_client_protocol::api::call::Call;
use cairn_client_protocol::api::history::{
    PurgeHistory, ReadHistory, ReleaseHistory, TakeHistory, TakeOptions, Taken, Taking, Which,
};
use cairn_client_protocol::api::{Code, Error, Progress};
use cairn_store::name::Name;
use tokio::time::{Instant, sleep_until};

use crate::connection::Client;
use crate::progress::{Observer, Phase, Step};

/// Longest interval between two checks of another machine's lease.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Client {
    /// Makes the cluster the writer of a history. Calls `on_wait` with the rest of another machine's lease.
    ///
    /// # Errors
    /// `Conflict` if that machine renews its lease, unless the caller is a standby.
    pub async fn take_history(
        &self,
        name: &Name,
        mut options: TakeOptions,
        observer: Option<Observer>,
        on_wait: impl Fn(Duration),
    ) -> Result<Option<Taken>, Error> {
        let mut lease: Option<(String, Instant)> = None;
        loop {
            let expired = lease.clone().filter(|(_, end)| *end <= Instant::now()).map(|(tag, _)| tag);
            let request = TakeHistory {
                request: self.new_request(),
                name: name.clone(),
                options,
                expired,
                wait: self.timeout(),
            };
            let (tag, left) = match self.until_done(&request, observer.as_ref()).await? {
                Taking::Done(taken) => return Ok(taken),
                Taking::Leased { tag, left } => (tag, left),
            };
            // The local segment is now known to have a successor.
            options.offline = None;
            options.has_seen_lease = true;
            if lease.is_none() && !left.is_zero() {
                on_wait(left);
            }
            if lease.take_if(|(seen, _)| *seen != tag).is_some() && !options.standby {
                let message = format!("another machine or process is running {name}, and writes its history");
                return Err(Error::new(Code::Conflict, message)
                    .hint("stop it there first, or wait with `cairn run --standby`"));
            }
            let (_, end) = lease.get_or_insert_with(|| (tag, Instant::now() + left));
            sleep_until((*end).min(Instant::now() + LEASE_CHECK_INTERVAL)).await;
        }
    }

    /// Sends [`ReadHistory`], and waits for the download.
    pub async fn read_history(&self, name: &Name, which: Which, observer: Option<Observer>) -> Result<(), Error> {
        let request = ReadHistory { request: self.new_request(), name: name.clone(), which, wait: self.timeout() };
        self.until_done(&request, observer.as_ref()).await
    }

    /// Sends [`ReleaseHistory`], and waits for the upload.
    pub async fn release_history(
        &self,
        name: &Name,
        keeps_head: bool,
        observer: Option<Observer>,
    ) -> Result<(), Error> {
        self.until_done(&self.release_of(name, keeps_head), observer.as_ref()).await
    }

    /// Works like [`Client::release_history`], for a caller that may be killed if it takes long.
    pub async fn release_history_urgently(
        &self,
        name: &Name,
        keeps_head: bool,
        observer: Option<Observer>,
    ) -> Result<(), Error> {
        self.until_done(&ReleaseHistory { is_urgent: true, ..self.release_of(name, keeps_head) }, observer.as_ref())
            .await
    }

    fn release_of(&self, name: &Name, keeps_head: bool) -> ReleaseHistory {
        let request = self.new_request();
        ReleaseHistory { keeps_head, is_urgent: false, request, name: name.clone(), wait: self.timeout() }
    }

    /// Sends [`PurgeHistory`], and waits for the deletion. Returns whether the name has had a history.
    pub async fn purge_history(&self, name: &Name, dry_run: bool) -> Result<bool, Error> {
        let request = PurgeHistory { dry_run, request: self.new_request(), name: name.clone(), wait: self.timeout() };
        match self.until_done(&request, None).await {
            Err(error) if error.code == Code::NotFound => Ok(false),
            purged => purged.map(|()| true),
        }
    }

    /// Polls work that the node bounds by itself. A slow store may show no progress for longer than the time-out.
    async fn until_done<T>(
        &self,
        request: &impl Call<Reply = Progress<T>>,
        observer: Option<&Observer>,
    ) -> Result<T, Error> {
        loop {
            match self.send(request).await? {
                Progress::Done(result) => return Ok(result),
                Progress::Running { done, total, .. } => {
                    observer.inspect(|observe| observe(Step { phase: Phase::Sending, done, total }))
                }
            };
        }
    }
}
