//! An agent's requests about its name: inspect, load, claim, release, pin and unpin.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use cairn_client::agent::machine::{Event, Found, Here, Mark, Print, Seen};
use cairn_client::protocol::api::{Code, Error, LoadRequest, Loaded, Progress, SegmentDetail};
use cairn_client::protocol::fault::Fault;
use cairn_client::requests::claim::ClaimOptions;
use cairn_client::requests::watch::{News, Watch};
use cairn_store::segment::{Epoch, Kind, Version};
use tokio::time::{Instant, timeout_at};

use super::home::{STATE, fault};
use super::keeper::Keeper;
use super::site::Site;

/// Time-out of one request.
pub(super) const REQUEST_MAX: Duration = Duration::from_secs(10);
/// Time-out of a load and of a release.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after the expected expiry of a lease before the name is polled, if no change has arrived.
const LAPSE_MARGIN: Duration = Duration::from_secs(1);
/// Polling interval for a name that is not registered or has no lease.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Tracks a name in the cluster for an agent.
#[derive(Default)]
pub(super) struct Follower {
    shown: Option<SegmentDetail>,
    watch: Option<Watch>,
    /// When to poll again if no change arrives.
    poll_at: Option<Instant>,
    /// The newest version in the node's local storage.
    received: Option<Version>,
}

impl Follower {
    /// Inspects the name and, if `path` is set, the state file. If `wait` is set, first waits for a change.
    pub(super) async fn inspect(
        &mut self,
        site: &Site,
        wait: bool,
        path: bool,
        mark: &RefCell<Option<Mark>>,
    ) -> Event {
        match self.try_inspect(site, wait).await {
            Ok(()) => {
                let seen = self.seen(site);
                let here = if path { self.judge(site, mark).0 } else { Here::Nothing };
                Event::Seen(seen, here)
            }
            Err(error) => Event::Failed(error.into()),
        }
    }

    async fn try_inspect(&mut self, site: &Site, wait: bool) -> Result<(), Error> {
        if wait {
            self.changed(site).await?;
        }
        let client = site.client(REQUEST_MAX);
        self.shown = match client.show(&site.name).await {
            Ok(shown) => Some(shown),
            Err(error) if error.code == Code::NotFound => None,
            Err(error) => return Err(error),
        };
        let lease = self.shown.as_ref().and_then(|shown| shown.lease);
        self.poll_at = Some(Instant::now() + lease.map_or(POLL_INTERVAL, |lease| lease + LAPSE_MARGIN));
        if self.watch.is_none() {
            let from = self.shown.as_ref().map(|shown| shown.revision + 1);
            self.watch = Some(client.watch(site.name.as_str(), from));
        }
        Ok(())
    }

    async fn changed(&mut self, site: &Site) -> Result<(), Error> {
        let (Some(watch), Some(poll_at)) = (&mut self.watch, self.poll_at) else { return Ok(()) };
        loop {
            match timeout_at(poll_at, watch.next()).await {
                Ok(Ok(News::Event(event))) if event.name != site.name => {}
                Ok(Ok(_)) | Err(_) => return Ok(()),
                Ok(Err(error)) => return Err(error),
            }
        }
    }

    fn seen(&self, site: &Site) -> Option<Seen> {
        let shown = self.shown.as_ref()?;
        Some(Seen {
            segment: shown.segment,
            epoch: shown.summary.epoch,
            ours: shown.summary.owner.as_ref() == Some(&site.node),
            owner: shown.summary.owner.clone(),
            lease: shown.lease,
            head: shown.summary.head,
            received: self.received,
            pinned: shown.versions.iter().filter(|detail| detail.pinned).map(|detail| detail.version).collect(),
        })
    }

    /// Classifies the state file by comparing it with the mark and the newest version.
    fn judge(&self, site: &Site, mark: &RefCell<Option<Mark>>) -> (Here, Option<Print>) {
        let Some(print) = site.home.stat(site.now()) else { return (Here::Nothing, None) };
        let newest = self.shown.as_ref().and_then(|shown| shown.summary.digest);
        let found = Found::State { digest: site.home.digest(), print };
        (Mark::judge(mark.borrow().as_ref(), found, self.seen(site).as_ref(), newest), Some(print))
    }

    /// Loads the newest version to this node and, if `to_path` is set, writes it to the state file.
    pub(super) async fn receive(&mut self, site: &Site, to_path: bool, mark: &RefCell<Option<Mark>>) -> Event {
        self.try_receive(site, to_path, mark).await.unwrap_or_else(Event::Failed)
    }

    async fn try_receive(
        &mut self,
        site: &Site,
        to_path: bool,
        mark: &RefCell<Option<Mark>>,
    ) -> Result<Event, Fault> {
        let head = self.shown.as_ref().and_then(|shown| shown.summary.head);
        if head.is_none() {
            return Ok(Event::Received { version: None, digest: None, print: site.home.stat(site.now()) });
        }
        if !to_path {
            if self.received < head {
                let (loaded, _) = load(site, None).await?;
                self.received = Some(loaded.version);
            }
            return Ok(Event::Received { version: self.received, digest: None, print: None });
        }
        let (here, print) = self.judge(site, mark);
        if here == Here::Newest {
            if self.received < head {
                self.received = Some(load(site, head).await?.0.version);
            }
            let digest = self.shown.as_ref().and_then(|shown| shown.summary.digest);
            return Ok(Event::Received { version: head, digest, print });
        }
        if !matches!(here, Here::Nothing | Here::Copy) {
            tracing::info!(?here, "moving the state aside");
            site.home.put_aside(site.now());
        }
        let (loaded, bytes) = load(site, None).await?;
        self.received = Some(loaded.version);
        site.home.deliver(site.now(), &bytes)?;
        let print = site.home.stat(site.now());
        Ok(Event::Received { version: Some(loaded.version), digest: Some(loaded.digest), print })
    }
}

/// Loads and reads `version`, or the newest version if it is `None`.
async fn load(site: &Site, version: Option<Version>) -> Result<(Loaded, Vec<u8>), Fault> {
    let client = site.client(REQUEST_MAX);
    let request = LoadRequest {
        request: site.new_request(),
        wait: client.wait_in_all(),
        name: site.name.clone(),
        version,
        on: None,
        claim: false,
        lease: None,
        stale: false,
        from_tier: false,
    };
    let deadline = Instant::now() + LONG_TIMEOUT;
    let loaded = loop {
        match client.send(&request).await? {
            Progress::Done(loaded) => break loaded,
            Progress::Running { .. } if Instant::now() < deadline => {}
            Progress::Running { .. } => return Err(Error::unavailable("the load timed out").into()),
        }
    };
    // The copy may have been deleted since. The client library hits the same error and loads again.
    let bytes = site.machine.disk.read(&loaded.path).map_err(|error| Error::unavailable(error.to_string()))?;
    Ok((loaded, bytes))
}

/// Claims the name and starts renewing the lease.
pub(super) async fn claim(site: &Rc<Site>, if_epoch: Option<Epoch>) -> (Event, Option<Keeper>) {
    let options = ClaimOptions {
        lease: Some(site.options.lease),
        if_epoch,
        create: if_epoch.is_none().then_some(Kind::File),
        request: site.new_request(),
        name: site.name.clone(),
    };
    // The lease counts from before the request is sent (R5).
    let asked = site.now();
    match site.client(REQUEST_MAX).claim(options).await {
        Ok(claimed) => {
            let keeper = Keeper::start(site, claimed.epoch, asked);
            (Event::Claimed { registered: None, epoch: claimed.epoch, head: claimed.head }, Some(keeper))
        }
        Err(error) if matches!(error.code, Code::Conflict | Code::NotFound) => (Event::Refused(error.into()), None),
        Err(error) => (Event::Failed(error.into()), None),
    }
}

/// Moves the command's state aside and replaces it with an older version.
pub(super) async fn go_back(site: &Site, below: Option<Version>) -> Event {
    let found = async {
        let shown = site.client(REQUEST_MAX).show(&site.name).await?;
        let older = |version: &Version| below.is_none_or(|below| *version < below);
        let Some(version) = shown.versions.iter().map(|detail| detail.version).filter(older).max() else {
            return Ok(None);
        };
        site.home.put_aside(site.now());
        let (_, bytes) = load(site, Some(version)).await?;
        site.home.deliver(site.now(), &bytes)?;
        site.ledger.went_back(site, version);
        let gone = || fault("read", STATE, &std::io::ErrorKind::NotFound.into());
        Ok::<_, Fault>(Some((version, site.home.stat(site.now()).ok_or_else(gone)?)))
    };
    found.await.map_or_else(
        |fault| {
            site.ledger.stayed();
            Event::Failed(fault)
        },
        Event::WentBack,
    )
}

/// Releases the name.
pub(super) async fn release(site: &Site, epoch: Epoch) -> Event {
    let released = site.client_of_all(LONG_TIMEOUT).release(site.new_request(), &site.name, epoch).await;
    Event::Released(released.map_err(Fault::from))
}

/// Pins a version, unless it is already pinned.
pub(super) async fn pin(site: &Site, version: Version) -> Event {
    let client = site.client(REQUEST_MAX);
    let pinned = async {
        let shown = client.show(&site.name).await?;
        match shown.versions.iter().find(|detail| detail.version == version) {
            Some(detail) if !detail.pinned => {
                client.pin(site.new_request(), &site.name, version).await.map(|()| true)
            }
            // The version is already pinned, or it no longer exists.
            _ => Ok(false),
        }
    };
    match pinned.await {
        Ok(own) => Event::Pinned(version, own),
        Err(error) => Event::NotPinned(error.into()),
    }
}

/// Removes a pin.
pub(super) async fn unpin(site: &Site, version: Version) -> Event {
    match site.client(REQUEST_MAX).unpin(site.new_request(), &site.name, Some(version)).await {
        Ok(()) => Event::Unpinned(version),
        Err(error) if error.code == Code::NotFound => Event::Unpinned(version),
        Err(error) => Event::NotPinned(error.into()),
    }
}
