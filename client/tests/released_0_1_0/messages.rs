//! Requests and replies. Each is built with all its fields, as a user's proxy or test would do. Each enum is matched
//! without a wildcard.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use cairn_client::api::{
    Adopted, Adoption, BLOCKS_MAX, Block, ClaimRequest, Claimed, ClusterStatus, Code, Drain, EVENTS_MAX, Error,
    Event, FRAME_BYTES_MAX, GlobalStatus, Health, Hello, JoinRequest, Joined, LEFTOVERS_MAX, Leftover, ListRequest,
    LoadRequest, Loaded, Loss, NodeInfo, NodeState, ObjectDetail, Outcome, PAGE_MAX, POLL, PeerInfo, PinRequest,
    Progress, REPAIRS_MAX, Recovery, ReleaseRequest, Removal, RemoveNodeRequest, RemoveRequest, RenewRequest, Repair,
    RepairKind, RepairState, Repairs, Replica, RestoreRequest, SaveRequest, Saved, SegmentDetail, SegmentSummary,
    Source, TierNode, UnpinRequest, VersionDetail, WAIT_MAX, WatchRequest, Watched,
};
use cairn_store::archive::Policy;
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId, TierId};
use cairn_store::meta::{Change, Phase, RestoreStep};
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Profile, Role};
use cairn_store::segment::{Ack, CopyState, Epoch, Kind, Version};
use cairn_store::time::WallTime;
use uuid::Uuid;

use crate::{error, shown, value};

fn traits() {
    value::<(SaveRequest, Progress<Saved>, LoadRequest, Progress<Loaded>, Replica, Source)>();
    value::<(ListRequest, SegmentSummary, SegmentDetail, VersionDetail, ObjectDetail)>();
    value::<(RemoveRequest, PinRequest, UnpinRequest, ClaimRequest, Claimed, RenewRequest, ReleaseRequest)>();
    value::<(WatchRequest, Watched, Event, Hello, JoinRequest, Joined, NodeInfo, NodeState, PeerInfo)>();
    value::<(ClusterStatus, Health, Repairs, Repair, RepairKind, RepairState)>();
    value::<(Drain, Block, Removal, Loss, RemoveNodeRequest, GlobalStatus, TierNode)>();
    value::<(RestoreRequest, Recovery, Adoption, Adopted, Leftover, Code, Error, Outcome)>();
    error::<Error>();
    shown::<Code>();
    shown::<NodeState>();
    shown::<RepairKind>();
    shown::<RepairState>();
    let _: (ListRequest, WatchRequest, Health) = Default::default();
    let _: (Repairs, Adopted, Outcome) = Default::default();
}

fn limits() {
    let _: [Duration; 2] = [POLL, WAIT_MAX];
    let _: [usize; 5] = [FRAME_BYTES_MAX, EVENTS_MAX, REPAIRS_MAX, BLOCKS_MAX, LEFTOVERS_MAX];
    let _: u32 = PAGE_MAX;
}

fn errors(code: Code) -> Error {
    let _: u8 = Code::exit(code);
    match code {
        Code::Internal | Code::Invalid | Code::NotFound | Code::Conflict => {}
        Code::Unavailable | Code::Corrupt | Code::Durability | Code::Denied => {}
    }
    let _: [Error; 2] = [Error::new(code, "why"), Error::unavailable(String::new())];
    let error =
        Error { code, message: String::new(), hint: Some(String::new()), retryable: false, outcome: Outcome::None };
    match error.outcome {
        Outcome::None | Outcome::Unknown => {}
    }
    Error::unknown(Error::hint(error, "try again"))
}

fn progress(progress: Progress<()>) -> Option<(u64, u64, u64)> {
    match progress {
        Progress::Running { done, total, steps } => Some((done, total, steps)),
        Progress::Done(()) => None,
    }
}

fn states(node: NodeState, repair: RepairKind, state: RepairState) {
    match node {
        NodeState::Up | NodeState::Down | NodeState::Draining => {}
    }
    match repair {
        RepairKind::Copy | RepairKind::Retire => {}
    }
    match state {
        RepairState::Running | RepairState::Planned | RepairState::Stuck => {}
    }
}

/// Values from which the messages are built.
struct Parts {
    uuid: Uuid,
    name: Name,
    node: NodeName,
    profile: Profile,
    step: RestoreStep,
}

impl Parts {
    fn request(&self) -> RequestId {
        RequestId(self.uuid)
    }

    fn save(&self) -> (SaveRequest, Saved) {
        let replica = Replica { node: self.node.clone(), state: CopyState::Durable };
        let request = SaveRequest {
            request: self.request(),
            wait: Duration::ZERO,
            name: self.name.clone(),
            file: String::new(),
            kind: Kind::File,
            replicas: 2,
            ack: Ack::All,
            keep: 2,
            if_version: Some(Version::NONE),
            epoch: Some(Epoch(1)),
            labels: BTreeMap::<String, String>::new(),
            archive: Some(Policy::Never),
        };
        let saved = Saved {
            name: self.name.clone(),
            segment: SegmentId(self.uuid),
            kind: Kind::Tree,
            version: Version(1),
            epoch: Epoch(1),
            size: 1,
            digest: Digest::of(b""),
            owner: Some(self.node.clone()),
            replicas: vec![replica],
            ack: Ack::Quorum,
            bytes_sent: 1,
            archived: false,
        };
        (request, saved)
    }

    fn load(&self) -> (LoadRequest, Loaded) {
        let request = LoadRequest {
            request: self.request(),
            wait: Duration::ZERO,
            name: self.name.clone(),
            version: Some(Version(1)),
            on: Some(self.node.clone()),
            claim: true,
            lease: Some(Duration::from_secs(5)),
            stale: false,
            from_tier: false,
        };
        let loaded = Loaded {
            name: self.name.clone(),
            kind: Kind::File,
            version: Version(1),
            epoch: Epoch(1),
            size: 1,
            digest: Digest::of(b""),
            owner: Some(self.node.clone()),
            claimed: true,
            stale: false,
            sources: vec![Source { node: Some(self.node.clone()), bytes: 1 }],
            node: self.node.clone(),
            incarnation: Incarnation(self.uuid),
            data: String::new(),
            copy: CopyId(self.uuid),
            path: PathBuf::new(),
        };
        (request, loaded)
    }

    fn segments(&self) -> (ListRequest, SegmentDetail) {
        let request = ListRequest {
            prefix: String::new(),
            owner: Some(self.node.clone()),
            after: Some(self.name.clone()),
            limit: PAGE_MAX,
            wait: Duration::ZERO,
        };
        let summary = SegmentSummary {
            name: self.name.clone(),
            kind: Kind::File,
            owner: Some(self.node.clone()),
            epoch: Epoch(1),
            head: Some(Version(1)),
            size: Some(1),
            digest: Some(Digest::of(b"")),
            modified: WallTime(0),
            under_replicated: false,
        };
        let version = VersionDetail {
            version: Version(1),
            size: 1,
            digest: Digest::of(b""),
            created: WallTime(0),
            pinned: false,
            holders: Vec::<Replica>::new(),
            object: Some(ObjectDetail { key: String::new(), state: CopyState::Durable, published: true }),
        };
        let detail = SegmentDetail {
            summary,
            segment: SegmentId(self.uuid),
            versions: vec![version],
            replicas_wanted: Some(2_u8),
            waiting_for: Some(String::new()),
            labels: BTreeMap::<String, String>::new(),
            lease: Some(Duration::ZERO),
            archive: Some(Policy::Never),
            revision: 1,
        };
        (request, detail)
    }

    fn changes(&self) -> (RemoveRequest, PinRequest, UnpinRequest) {
        let (request, wait, name) = (self.request(), Duration::ZERO, self.name.clone());
        (
            RemoveRequest { request, wait, name: name.clone(), version: Some(Version(1)), dry_run: true },
            PinRequest { request, wait, name: name.clone(), version: Version(1) },
            UnpinRequest { request, wait, name, version: Some(Version(1)) },
        )
    }

    fn ownership(&self) -> (ClaimRequest, Claimed, RenewRequest, ReleaseRequest) {
        let (request, wait, name) = (self.request(), Duration::ZERO, self.name.clone());
        let claim = ClaimRequest {
            request,
            wait,
            name: name.clone(),
            lease: Some(Duration::from_secs(5)),
            if_epoch: Some(Epoch(1)),
            create: Some(Kind::File),
        };
        let claimed = Claimed {
            name: name.clone(),
            owner: self.node.clone(),
            epoch: Epoch(2),
            head: Some(Version(1)),
            lease: Some(Duration::from_secs(5)),
        };
        let renew = RenewRequest { request, wait, name: name.clone(), epoch: Epoch(2) };
        (claim, claimed, renew, ReleaseRequest { request, wait, name, epoch: Epoch(2) })
    }

    fn watch(&self) -> (WatchRequest, Watched) {
        let cluster = ClusterId(self.uuid);
        let request =
            WatchRequest { prefix: String::new(), from: Some(1), cluster: Some(cluster), wait: Duration::ZERO };
        let event = Event {
            revision: 1,
            at: WallTime(0),
            change: Change::Created,
            name: self.name.clone(),
            version: Some(Version(1)),
            epoch: Epoch(1),
            owner: Some(self.node.clone()),
        };
        (request, Watched { cluster, events: vec![event], next: 2, relist: false })
    }

    fn nodes(&self) -> (Hello, JoinRequest, Joined, NodeInfo, PeerInfo) {
        let (cluster, incarnation) = (ClusterId(self.uuid), Incarnation(self.uuid));
        let hello = Hello {
            node: self.node.clone(),
            id: NodeId(1),
            cluster,
            incarnation,
            process: self.uuid,
            role: Role::Executor,
            spool: PathBuf::new(),
            data: String::new(),
            version: String::new(),
        };
        let join = JoinRequest { incarnation, profile: self.profile.clone(), wait: Duration::ZERO };
        let info = NodeInfo {
            id: NodeId(1),
            name: self.node.clone(),
            role: Role::Executor,
            zone: String::new(),
            state: NodeState::Up,
            voter: true,
            leader: false,
            endpoint: String::new(),
            data_endpoint: String::new(),
            copies: 1,
            bytes: 1,
            capacity: 1,
            last_seen_ms: Some(1),
        };
        let peer = PeerInfo { node: self.node.clone(), endpoint: String::new(), round_trip: Some(Duration::ZERO) };
        (hello, join, Joined { id: NodeId(1), cluster }, info, peer)
    }

    fn cluster(&self) -> (ClusterStatus, Health, Repairs, GlobalStatus) {
        let status = ClusterStatus {
            cluster: ClusterId(self.uuid),
            leader: Some(self.node.clone()),
            term: 1,
            nodes: 3,
            voters: 3,
            segments: 1,
            bytes: 1,
            under_replicated: 0,
            quorum_margin: -1,
        };
        let repair = Repair {
            name: self.name.clone(),
            version: Version(1),
            kind: RepairKind::Copy,
            state: RepairState::Running,
            node: Some(self.node.clone()),
            size: 1,
            live: 1_u32,
            wanted: 3_u32,
            why: Some(String::new()),
        };
        let tier = TierNode {
            node: self.node.clone(),
            tier: Some(TierId(self.uuid)),
            address: Some(String::new()),
            failure: Some(String::new()),
        };
        let global = GlobalStatus {
            tier: Some(TierId(self.uuid)),
            archive: Policy::Background,
            nodes: vec![tier],
            archived: 1,
            archived_bytes: 1,
            lost: 0,
            waiting: 0,
            waiting_bytes: 0,
            oldest: Some(Duration::ZERO),
        };
        let repairs = Repairs { repairs: vec![repair], lacking: 1, bytes: 1 };
        (status, Health { reasons: vec![String::new()] }, repairs, global)
    }

    fn members(&self) -> (Drain, RemoveNodeRequest, Removal) {
        let block = Block {
            name: self.name.clone(),
            version: Some(Version(1)),
            size: 1,
            stuck: false,
            reason: String::new(),
        };
        let drain =
            Drain { node: self.node.clone(), draining: true, copies: 1, bytes: 1, owned: 1, blocks: vec![block] };
        let _: bool = Drain::is_done(&drain);
        let removal = Removal {
            node: self.node.clone(),
            id: NodeId(1),
            copies: 1,
            bytes: 1,
            owned: 1,
            thin: 1,
            lost: 1,
            losses: vec![Loss { name: self.name.clone(), version: Version(1), size: 1 }],
            voters: 3,
            refusal: Some(Error::new(Code::Conflict, "why")),
        };
        (drain, RemoveNodeRequest { node: NodeId(1), force: false, begun: false, wait: Duration::ZERO }, removal)
    }

    fn recovery(&self) -> (RestoreRequest, Recovery) {
        let leftover = Leftover {
            path: PathBuf::new(),
            name: Some(self.name.clone()),
            version: Some(Version(1)),
            size: Some(1),
            why: String::new(),
        };
        let adopted = Adopted { waiting: 1, adopted: 1, spare: 1, left: 1, leftovers: vec![leftover] };
        let recovery = Recovery {
            source: cairn_store::meta::Source { cluster: ClusterId(self.uuid), revision: 1 },
            ancestors: vec![ClusterId(self.uuid)],
            phase: Phase::Adopting,
            missing: 1,
            first_missing: Vec::<Loss>::new(),
            thin: 1,
            nodes: vec![Adoption { node: self.node.clone(), said: Some(adopted) }],
        };
        (RestoreRequest { step: self.step.clone(), wait: Duration::ZERO }, recovery)
    }
}
