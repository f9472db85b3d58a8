//! The volumes that are staged on this host.
//!
//! A call of the kubelet only records its demand and waits, so a load or a last save continues across its retries.
//!
//! - `supervisor`: keeps one volume's agent running, and sends it `requests`; `demand`: decides when that agent leaves;
//! - `evictions`: deletes the pods that a guard has evicted, and stands in for a dead guard;
//! - `first_use`: lets a volume start empty only once; `orphans`: ends deleted pods if the kubelet is dead;
//! - `moved_aside`: reports the unsaved files that volumes have left here; `abandonment`: gives up a last save;
//! - `meter`: measures a volume; `exchange`: follows and annotates its PersistentVolume;
//! - `pruning`: deletes the saved files and the directories of volumes that have left.

mod abandonment;
mod demand;
mod evictions;
pub(super) mod exchange;
mod first_use;
mod meter;
pub(super) mod moved_aside;
pub(super) mod orphans;
pub(super) mod pruning;
mod requests;
mod supervisor;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_guard::gate::InCharge;
use cairn_client_protocol::lease::Moment;
use cairn_store::name::Name;
use nix::mount::MsFlags;
use tokio::sync::{RwLock, watch};
use tokio::time::{Instant, timeout};

use super::events::Event;
use super::grpc::{Code, Status};
use super::handle::Kubernetes;
use crate::agent::directory::{Pod, VolumeDir, unless_missing};
use crate::agent::plugin::Reason;
use crate::agent::pods::Pods;
use crate::agent::spec::{POD_GRACE, Spec};
use crate::agent::target;
use crate::message::describe;
use crate::names::DISCARD_ANNOTATION;
use crate::room::Room;
use crate::sharing;
use demand::Condition;
use supervisor::{Shared, Supervisor};

/// Longest wait in a call. The kubelet allows 120 s, and doubles its delay after each failure.
const CALL_MAX: Duration = Duration::from_secs(100);
/// Longest wait in an unstage, and in the first stage, whose failure shows the reason on the pod.
const SHORT_CALL_MAX: Duration = Duration::from_secs(10);
/// Time that the saves of running pods get when the driver stops.
const STOP_SAVE_MAX: Duration = Duration::from_secs(15);
/// Time that the last saves get when the driver stops, after the pods have had theirs.
const LAST_SAVE_MAX: Duration = Duration::from_secs(25);

pub(super) struct Volumes {
    root: PathBuf,
    shared: Arc<Shared>,
    /// Shared while a pod is mounted, and exclusive while an unpublish decides that its pod was the last.
    publishing: RwLock<()>,
}

impl Volumes {
    /// Starts an agent for each volume that an earlier driver has left staged.
    pub(super) fn resume(root: PathBuf, endpoints: Vec<String>, fencing: bool, kube: Kubernetes) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&root)?;
        let shared = Arc::new(Shared::new(endpoints, fencing, kube));
        let volumes = Self { root, shared, publishing: RwLock::default() };
        for dir in volumes.directories()?.filter(VolumeDir::is_staged) {
            if let Err(error) = volumes.resume_one(&dir) {
                tracing::warn!(%error, path = %dir.path().display(), "cannot resume a volume");
            }
        }
        Ok(volumes)
    }

    fn resume_one(&self, dir: &VolumeDir) -> io::Result<()> {
        let had_pods = dir.pods()?.iter().any(|pod| !pod.is_evicted);
        forget_unpublished(dir)?;
        let awaits_kubelet = had_pods && dir.pods()?.is_empty();
        self.supervise(dir.spec()?, |condition| condition.awaits_kubelet = awaits_kubelet).map(drop)
    }

    /// Records the time of the kubelet's request for a volume, or that it needs it no more.
    fn demand(&self, spec: Spec, asked_at: Option<Instant>) -> Result<watch::Receiver<Condition>, Status> {
        let change = |condition: &mut Condition| {
            condition.asked_at = asked_at;
            condition.awaits_kubelet = false;
        };
        self.supervise(spec, change).map_err(failed("record the volume"))
    }

    /// Changes a volume's condition, and starts its supervisor if it has none.
    fn supervise(&self, spec: Spec, change: impl FnOnce(&mut Condition)) -> io::Result<watch::Receiver<Condition>> {
        let mut staged = self.shared.staged();
        if let Some(condition) = staged.get(&spec.name) {
            condition.send_modify(change);
            return Ok(condition.subscribe());
        }
        let pods = Pods::of(self.dir(&spec.name))?;
        if pods.dir.spec().ok().as_ref() != Some(&spec) {
            pods.dir.set_staged(&spec)?;
        }
        let size = exchange::size_of(&self.shared.kube, &spec.name);
        let (condition, receiver) = watch::channel(Condition { size, ..Condition::default() });
        condition.send_modify(change);
        staged.insert(spec.name.clone(), condition.clone());
        tokio::spawn(Supervisor { shared: Arc::clone(&self.shared), spec, pods, condition }.run());
        Ok(receiver)
    }

    /// Waits until this host owns the volume and has its newest state.
    pub(super) async fn stage(&self, spec: Spec) -> Result<(), Status> {
        if self.shared.is_stopping() {
            return Err(restarting());
        }
        let name = spec.name.clone();
        let limit = if self.dir(&name).is_staged() { CALL_MAX } else { SHORT_CALL_MAX };
        let mut condition = self.demand(spec, Some(Instant::now()))?;
        if let Ok(ready) = timeout(limit, condition.wait_for(|condition| condition.is_ready)).await {
            return ready.map(drop).map_err(|_| restarting());
        }
        let why = condition
            .borrow()
            .trouble
            .clone()
            .unwrap_or_else(|| "it is being claimed and loaded; see the claim's events".into());
        Err(Code::Aborted.because(format!("{name} is not ready yet: {why}")))
    }

    pub(super) async fn publish(&self, spec: Spec, pod: Pod, flags: MsFlags) -> Result<(), Status> {
        let dir = self.dir(&spec.name);
        self.check_unshared(&spec.name, &pod).await?;
        // The volume may have left this host since the kubelet has staged it.
        self.stage(spec.clone()).await?;
        if spec.parameters.may_create {
            let recorded = first_use::record(self.shared.kube.api(), &pod).await;
            recorded.map_err(io::Error::other).map_err(failed("record that the volume is used"))?;
        }
        let _publishing = self.publishing.read().await;
        if !self.demand(spec.clone(), Some(Instant::now()))?.borrow().is_ready {
            return Err(Code::Aborted.because("the volume has just been stopped; wait for the next attempt"));
        }
        let published = blocking(move || publish(&dir, &pod, flags)).await.map_err(failed("publish the volume"));
        published.inspect_err(|status| {
            self.shared.kube.on_volume(spec.name.as_str(), Event::warning("FailedMount", &status.message));
        })
    }

    /// Refuses a pod whose volume has the name of another one. The kubelet stages both as one, so only a publish can.
    async fn check_unshared(&self, name: &Name, pod: &Pod) -> Result<(), Status> {
        let Ok(all) = timeout(SHORT_CALL_MAX, self.shared.kube.volumes().objects()).await else {
            return Err(Code::Aborted.because("the API server has not listed the volumes yet; wait for it"));
        };
        let volume = target::volume_name(&pod.target).unwrap_or_default().to_string_lossy();
        let Err(report) = sharing::check(&volume, name.as_str(), all.values()) else { return Ok(()) };
        // The stage must not keep the lease from the other volume's pods.
        self.dismiss_if_unused(&self.dir(name)).await?;
        Err(Code::Aborted.because(describe(&report)))
    }

    /// Unmounts the volume. For the last pod, also waits up to [`CALL_MAX`] for the last save: Kubernetes removes a pod,
    /// and so ends a drain, without waiting for the unstage.
    pub(super) async fn unpublish(&self, name: &Name, path: PathBuf) -> Result<(), Status> {
        let dir = self.dir(name);
        let unpublishing = dir.clone();
        let was_evicted =
            blocking(move || unpublish(&unpublishing, &path)).await.map_err(failed("unpublish the volume"))?;
        if was_evicted {
            // This host may be unable to save, and must not delay the pod's replacement.
            return Ok(());
        }
        let Some(mut condition) = self.dismiss_if_unused(&dir).await? else { return Ok(()) };
        // The wait also ends with the supervisor.
        let is_asked_again = async { condition.wait_for(|condition| condition.asked_at.is_some()).await.is_ok() };
        match timeout(CALL_MAX, is_asked_again).await {
            Ok(false) if dir.is_staged() => return Err(restarting()),
            Ok(_) => {}
            Err(_) => {
                let event = Event::warning(Reason::SaveFailed.as_str(), unsaved(name, &condition.borrow()));
                self.shared.kube.on_volume(name.as_str(), event);
            }
        }
        Ok(())
    }

    /// Has a staged volume leave this host, unless a pod uses it.
    async fn dismiss_if_unused(&self, dir: &VolumeDir) -> Result<Option<watch::Receiver<Condition>>, Status> {
        let _publishing = self.publishing.write().await;
        let spec = unless_missing(dir.spec().map(Some)).map_err(failed("read the volume's record"))?;
        let pods = unless_missing(dir.pods()).map_err(failed("list the pods"))?;
        spec.filter(|_| pods.iter().all(|pod| pod.is_evicted)).map(|spec| self.demand(spec, None)).transpose()
    }

    /// Waits until the volume is saved and released. Its agent keeps the files and the lease until then.
    pub(super) async fn unstage(&self, name: &Name) -> Result<(), Status> {
        let dir = self.dir(name);
        if !dir.is_staged() {
            return Ok(());
        }
        forget_unpublished(&dir).map_err(failed("list the pods"))?;
        let Some(mut condition) = self.dismiss_if_unused(&dir).await? else {
            let in_use = Code::FailedPrecondition.because(format!("{name} is still published to a pod"));
            return if dir.is_staged() { Err(in_use) } else { Ok(()) };
        };
        // The kubelet cannot stage the volume for a new pod during this call.
        let _ = timeout(SHORT_CALL_MAX, until_ended(&mut condition)).await;
        if !dir.is_staged() {
            return Ok(());
        }
        Err(Code::Aborted.because(unsaved(name, &condition.borrow())))
    }

    /// Returns a volume's size in bytes, and its last measurement.
    pub(super) fn measurement(&self, name: &Name) -> Result<(u64, Room), Status> {
        let condition = self.shared.staged().get(name).map(|condition| condition.borrow().clone());
        let Condition { size, room, .. } =
            condition.ok_or_else(|| Code::NotFound.because(format!("{name} is not staged on this host")))?;
        size.zip(room).ok_or_else(|| Code::Aborted.because(format!("{name} has not been measured yet")))
    }

    /// Saves every write up to now.
    async fn save_all(&self) {
        let conditions: Vec<_> =
            self.shared.staged().values().inspect(|it| request_save(it)).map(watch::Sender::subscribe).collect();
        for mut condition in conditions {
            // The wait also ends with the supervisor.
            let _ = condition.wait_for(|condition| !condition.owes_save()).await;
        }
    }

    /// Ends the agents. The guards keep the leases of all volumes that stay, or are not saved in time.
    pub(super) async fn stop(&self) {
        // The whole host may be about to go down.
        if timeout(STOP_SAVE_MAX, self.save_all()).await.is_err() {
            tracing::warn!(limit = ?STOP_SAVE_MAX, "stopping before all running volumes are saved");
        }
        self.shared.set_stopping();
        let conditions: Vec<_> = self.shared.staged().values().map(watch::Sender::subscribe).collect();
        let ended = async {
            for mut condition in conditions {
                until_ended(&mut condition).await;
            }
        };
        if timeout(POD_GRACE + LAST_SAVE_MAX, ended).await.is_err() {
            tracing::warn!("some volumes are not saved yet: the next driver on this host continues with them");
        }
    }

    fn dir(&self, name: &Name) -> VolumeDir {
        VolumeDir::of(&self.root, name)
    }

    fn staged(&self) -> Vec<VolumeDir> {
        self.shared.staged().keys().map(|name| self.dir(name)).collect()
    }

    fn directories(&self) -> io::Result<impl Iterator<Item = VolumeDir>> {
        let paths = fs::read_dir(&self.root)?.flatten().map(|entry| entry.path());
        Ok(paths.filter(|path| path.is_dir()).map(VolumeDir::at))
    }
}

/// Removes the records of pods whose target is neither mounted nor blocked. After a reboot, the kubelet publishes the
/// volume again to the pods that are still here.
fn forget_unpublished(dir: &VolumeDir) -> io::Result<()> {
    for pod in dir.pods()? {
        if !target::is_mounted(&pod.target)? && !target::is_blocked(&pod.target) {
            dir.remove_pod(&pod.target)?;
        }
    }
    Ok(())
}

/// Mounts the volume for a pod, in an order that no fence can miss.
fn publish(dir: &VolumeDir, pod: &Pod, flags: MsFlags) -> io::Result<()> {
    let ended = || io::Error::other("its guard has just ended; wait for the next attempt");
    let opening = dir.gate().opening().ok_or_else(ended)?;
    match dir.pods()?.iter().find(|known| known.target == pod.target) {
        Some(known) if known.is_evicted => return Err(io::Error::other("this pod has lost it; delete the pod")),
        Some(_) if target::is_mounted(&pod.target)? => return Ok(()),
        _ => target::remove(&pod.target)?,
    }
    Pods::of(dir.clone())?.check_cgroup(pod)?;
    dir.add_pod(pod)?;
    let bound = target::bind(&dir.data(), &pod.target, flags);
    if dir.gate().in_charge(&opening) != InCharge::Same {
        // A fence may have begun with this pod, or may have missed it.
        return target::block(&pod.target).and(dir.evict(pod)).and(Err(ended()));
    }
    bound.or_else(|error| dir.remove_pod(&pod.target).and(Err(error)))
}

/// Removes a pod's mount and its record. Returns whether the pod was evicted, as all are after a failure of the disk.
fn unpublish(dir: &VolumeDir, path: &Path) -> io::Result<bool> {
    let was_evicted = target::is_blocked(path)
        || dir.pods().is_ok_and(|pods| pods.iter().any(|pod| pod.target == path && pod.is_evicted));
    target::remove(path)?;
    if dir.disk_failure().is_some() { Ok(true) } else { dir.remove_pod(path).map(|()| was_evicted) }
}

fn request_save(condition: &watch::Sender<Condition>) {
    condition.send_modify(|condition| condition.save_requested_at = Moment::now().since_boot());
}

/// Waits until the volume's supervisor has ended.
async fn until_ended(condition: &mut watch::Receiver<Condition>) {
    while condition.changed().await.is_ok() {}
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn restarting() -> Status {
    Code::Aborted.because("Cairn's driver on this host is restarting; wait for it")
}

/// Explains why a volume is still on this host.
fn unsaved(name: &Name, condition: &Condition) -> String {
    let why = match &condition.trouble {
        Some(trouble) => {
            format!("{trouble}. To return to the last save, run `kubectl annotate pv VOLUME {DISCARD_ANNOTATION}=`")
        }
        None => "the save is in progress; keep the host running".into(),
    };
    format!("{name} stays on this host until its last state is saved: {why}")
}

fn failed(doing: &'static str) -> impl FnOnce(io::Error) -> Status {
    move |error| Code::Aborted.because(format!("cannot {doing}: {error}"))
}
