//! A scripted fake node: the two tarpc services, and a data plane that serves one copy.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client_protocol::api::call::{CairnJson, Call};
use cairn_client_protocol::api::file::{Recorded, Save, ShowAttributes};
use cairn_client_protocol::api::{
    Cairn, ClaimRequest, Claimed, ClusterStatus, Code, Drain, Error, GlobalStatus, Health, Hello, JoinRequest,
    Joined, ListRequest, LoadRequest, Loaded, NodeInfo, NodeState, POLL, PeerInfo, PinRequest, Progress, Recovery,
    ReleaseRequest, Removal, RemoveNodeRequest, RemoveRequest, RenewRequest, Repairs, RestoreRequest, SaveRequest,
    Saved, SegmentDetail, SegmentSummary, UnpinRequest, WatchRequest, Watched,
};
use cairn_client_protocol::codec::{answering, json};
use cairn_client_protocol::introduction::First;
use cairn_client_protocol::key::local;
use cairn_client_protocol::wire::{self, Greeting, Offer, Pull, PullAnswer, Refusal, RefusalCode, Welcome};
use cairn_store::digest::{BLOCK_BYTES, BlockTable, Digest, TableBuilder};
use cairn_store::disk::{SPOOL_MARK, Ticket};
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use cairn_store::segment::{Ack, Epoch, Kind, Version};
use cairn_store::time::WallTime;
use futures::{FutureExt, StreamExt};
use serde_json::Value;
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use uuid::Uuid;

type Answers<T> = Vec<Result<Progress<T>, Error>>;

/// The id of a fake node's copy.
const COPY: CopyId = CopyId(Uuid::from_u128(2));

/// The behaviour of a fake node.
#[derive(Default)]
pub(crate) struct Script {
    /// Replies to saves, in order. After the last one, a save reports `Running` forever.
    pub(crate) saves: Answers<Saved>,
    /// Number of replies after which the node dies: it closes the connection and all new ones.
    pub(crate) break_after: Option<usize>,
    /// Simulate constant restarts: report a new process id each time, and lose the contents of spooled files.
    pub(crate) forgets: bool,
    /// Reject every request as if the node were at its concurrency limit.
    pub(crate) busy: bool,
    /// Put another incarnation in the spool's marker, so that the node appears to be on another machine.
    pub(crate) elsewhere: bool,
    /// Fail list and show requests as if the node were cut off from the other voters.
    pub(crate) no_quorum: bool,
    /// The reply to list requests.
    pub(crate) lists: Option<Result<Vec<SegmentSummary>, Error>>,
    /// Replies to watch requests, in order. After the last one, a watch blocks forever.
    pub(crate) watches: Vec<Watched>,
    /// Contents of the node's copy.
    pub(crate) copy: Vec<u8>,
    /// The other members, with their state according to the leader. Those that are down are unreachable.
    pub(crate) others: Vec<(&'static str, NodeState)>,
}

#[derive(Default)]
struct State {
    script: Script,
    loads: Answers<Loaded>,
    answers: usize,
    saves_seen: Vec<(RequestId, Vec<u8>)>,
    loads_seen: Vec<RequestId>,
    claims_seen: Vec<RequestId>,
    watches_seen: Vec<WatchRequest>,
    pulls: usize,
    pulls_to_break: usize,
}

#[derive(Clone)]
pub(crate) struct Fake {
    state: Arc<Mutex<State>>,
    hello: Hello,
    endpoint: String,
    dir: Arc<tempfile::TempDir>,
    table: Arc<BlockTable>,
    gone: tokio::sync::watch::Sender<bool>,
}

pub(crate) fn name() -> Name {
    "db/main".parse().unwrap()
}

/// Returns three blocks and a partial one.
pub(crate) fn bytes() -> Vec<u8> {
    (0..3 * BLOCK_BYTES + 5).map(|i| (i / 7 + i % 251) as u8).collect()
}

fn node() -> NodeName {
    "n1".parse().unwrap()
}

pub(crate) fn saved() -> Saved {
    Saved {
        name: name(),
        segment: SegmentId(Uuid::from_u128(1)),
        kind: Kind::File,
        version: Version(1),
        epoch: Epoch(1),
        size: 5,
        digest: Digest::of(b"state"),
        owner: Some(node()),
        replicas: vec![],
        ack: Ack::All,
        bytes_sent: 10,
        archived: false,
    }
}

pub(crate) fn loaded(fake: &Fake) -> Loaded {
    Loaded {
        name: name(),
        kind: Kind::File,
        version: Version(1),
        epoch: Epoch(1),
        size: bytes().len() as u64,
        digest: Digest::of(&bytes()),
        owner: Some(node()),
        claimed: false,
        stale: false,
        sources: vec![],
        node: node(),
        incarnation: fake.hello.incarnation,
        data: fake.hello.data.clone(),
        copy: COPY,
        path: fake.segment(),
    }
}

impl Fake {
    pub(crate) async fn start(script: Script) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let (incarnation, spool) = (Incarnation(Uuid::now_v7()), dir.path().join("spool"));
        fs::create_dir_all(dir.path().join("segments/00")).unwrap();
        fs::create_dir(&spool).unwrap();
        let mark = if script.elsewhere { Incarnation(Uuid::now_v7()) } else { incarnation };
        fs::write(spool.join(SPOOL_MARK), mark.to_string()).unwrap();
        let (service, data) = (bind().await, bind().await);
        let hello = Hello {
            node: node(),
            id: NodeId(1),
            cluster: ClusterId(Uuid::from_u128(1)),
            incarnation,
            process: Uuid::now_v7(),
            role: Role::Executor,
            spool,
            data: data.local_addr().unwrap().to_string(),
            version: "0".into(),
        };
        let mut table = TableBuilder::new(script.copy.len() as u64);
        script.copy.chunks(BLOCK_BYTES).for_each(|block| table.push(block));
        let fake = Self {
            endpoint: service.local_addr().unwrap().to_string(),
            hello,
            dir,
            table: Arc::new(table.finish().unwrap()),
            state: Arc::new(Mutex::new(State { script, ..State::default() })),
            gone: tokio::sync::watch::channel(false).0,
        };
        fs::write(fake.segment(), &fake.state.lock().unwrap().script.copy).unwrap();
        tokio::spawn(fake.clone().serve_calls(service));
        tokio::spawn(fake.clone().serve_pulls(data));
        fake
    }

    pub(crate) fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn forgets(&self) -> bool {
        self.state.lock().unwrap().script.forgets
    }

    fn check_quorum(&self) -> Result<(), Error> {
        if self.state.lock().unwrap().script.no_quorum { Err(Error::unavailable("no leader")) } else { Ok(()) }
    }

    fn segment(&self) -> PathBuf {
        self.dir().join("segments/00/copy.seg")
    }

    /// Returns the number of files in the spool, excluding the marker.
    pub(crate) fn spooled(&self) -> usize {
        fs::read_dir(&self.hello.spool).unwrap().count() - 1
    }

    pub(crate) fn saves(&self) -> Vec<(RequestId, Vec<u8>)> {
        self.state.lock().unwrap().saves_seen.clone()
    }

    pub(crate) fn loads(&self) -> Vec<RequestId> {
        self.state.lock().unwrap().loads_seen.clone()
    }

    pub(crate) fn claims(&self) -> Vec<RequestId> {
        self.state.lock().unwrap().claims_seen.clone()
    }

    pub(crate) fn watches(&self) -> Vec<WatchRequest> {
        self.state.lock().unwrap().watches_seen.clone()
    }

    pub(crate) fn pulls(&self) -> usize {
        self.state.lock().unwrap().pulls
    }

    /// Sets the replies to loads, in order. The last one repeats.
    pub(crate) fn load_gives(&self, answers: Answers<Loaded>) {
        self.state.lock().unwrap().loads = answers;
    }

    /// Makes the first `count` pulls break after one block.
    pub(crate) fn break_pulls(&self, count: usize) {
        self.state.lock().unwrap().pulls_to_break = count;
    }

    /// Flips a bit of the copy, in its second block.
    pub(crate) fn corrupt(&self) {
        let mut state = self.state.lock().unwrap();
        state.script.copy[BLOCK_BYTES + 9] ^= 1;
        fs::write(self.segment(), &state.script.copy).unwrap();
    }

    async fn serve_calls(self, listener: TcpListener) {
        while let Ok((mut stream, _)) = listener.accept().await {
            if *self.gone.borrow() {
                continue;
            }
            let first = First::receive(&mut stream).await.unwrap();
            wire::send(&mut stream, &Welcome(Ok(()))).await.unwrap();
            let mut gone = self.gone.subscribe();
            let most = if self.state.lock().unwrap().script.busy { 0 } else { usize::MAX };
            let calls = if matches!(first, First::Greeting(Greeting::Client)) {
                let calls = BaseChannel::with_defaults(answering(stream)).max_concurrent_requests(most);
                calls.execute(self.clone().serve()).for_each_concurrent(None, |call| call).boxed()
            } else {
                let calls = BaseChannel::with_defaults(json(stream)).execute(FakeJson(self.clone()).serve());
                calls.for_each_concurrent(None, |call| call).boxed()
            };
            tokio::spawn(async move {
                tokio::select! { () = calls => {}, _ = gone.wait_for(|gone| *gone) => {} }
            });
        }
    }

    /// Counts a reply. Beyond `break_after`, kills the node and never returns.
    async fn answer(&self) {
        let over = {
            let mut state = self.state.lock().unwrap();
            state.answers += 1;
            state.script.break_after.is_some_and(|n| state.answers > n)
        };
        if over {
            self.gone.send_replace(true);
            std::future::pending::<()>().await;
        }
    }

    async fn serve_pulls(self, listener: TcpListener) {
        while let Ok((mut stream, _)) = listener.accept().await {
            greet(&mut stream).await;
            let pull: Pull = wire::receive(&mut stream).await.unwrap();
            if pull.copy != COPY {
                let gone = Refusal { code: RefusalCode::Gone, message: "no such copy".into() };
                wire::send(&mut stream, &PullAnswer(Err(gone))).await.unwrap();
                continue;
            }
            let (copy, breaks) = {
                let mut state = self.state.lock().unwrap();
                state.pulls += 1;
                (state.script.copy.clone(), state.pulls <= state.pulls_to_break)
            };
            let (size, table) = (copy.len() as u64, self.table.as_bytes());
            let offer = Offer { size, digest: self.table.digest(), table: table.len() as u64 };
            wire::send(&mut stream, &PullAnswer(Ok(offer))).await.unwrap();
            stream.write_all(table).await.unwrap();
            let blocks = copy.chunks(BLOCK_BYTES).skip(usize::try_from(pull.from_block).unwrap());
            for block in blocks.take(if breaks { 1 } else { usize::MAX }) {
                // The client may disconnect once it has the range it needs.
                let _ = stream.write_all(block).await;
            }
        }
    }
}

/// Listens on a port for which no stopped node has left a key. A client would insist on TLS there.
pub(crate) async fn bind() -> TcpListener {
    // The skipped ports stay bound, so that each is tried once.
    let mut skipped = Vec::new();
    loop {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        if matches!(local::find(&local::aliases(&at.to_string(), &[], at, at)), Ok(None)) {
            return listener;
        }
        skipped.push(listener);
    }
}

async fn greet(stream: &mut TcpStream) {
    let greeting: Greeting = wire::receive(stream).await.unwrap();
    assert_eq!(greeting, Greeting::Client);
    wire::send(stream, &Welcome(Ok(()))).await.unwrap();
}

#[derive(Clone)]
struct FakeJson(Fake);

impl CairnJson for FakeJson {
    async fn call(self, context: Context, name: String, request: Value) -> Result<Value, Error> {
        if name == ShowAttributes::NAME {
            return Ok(serde_json::to_value(Recorded::Nothing).unwrap());
        }
        if name != Save::NAME {
            let message = format!("node n1 runs cairnd 0.2.0, which does not know the request {name:?}");
            return Err(Error::new(Code::Invalid, message));
        }
        let request: Save = serde_json::from_value(request).unwrap();
        Ok(serde_json::to_value(self.0.save(context, request.save).await?).unwrap())
    }
}

impl Cairn for Fake {
    async fn hello(self, _: Context) -> Hello {
        self.answer().await;
        let process = if self.forgets() { Uuid::now_v7() } else { self.hello.process };
        Hello { process, ..self.hello.clone() }
    }

    async fn save(self, _: Context, request: SaveRequest) -> Result<Progress<Saved>, Error> {
        // A request without a file only looks up an earlier result.
        let path = self.hello.spool.join(Ticket::resolve(&request.file));
        let bytes = if request.file.is_empty() { vec![] } else { fs::read(&path).unwrap() };
        self.state.lock().unwrap().saves_seen.push((request.request, bytes));
        if self.forgets() {
            fs::write(&path, "").unwrap();
        }
        self.answer().await;
        let next = {
            let mut state = self.state.lock().unwrap();
            if state.script.saves.is_empty() { None } else { Some(state.script.saves.remove(0)) }
        };
        match next {
            Some(answer) => answer,
            None => {
                tokio::time::sleep(POLL).await;
                Ok(Progress::Running { done: 0, total: 0, steps: 0 })
            }
        }
    }

    async fn load(self, _: Context, request: LoadRequest) -> Result<Progress<Loaded>, Error> {
        self.answer().await;
        let mut state = self.state.lock().unwrap();
        state.loads_seen.push(request.request);
        if state.loads.len() > 1 { state.loads.remove(0) } else { state.loads[0].clone() }
    }

    async fn list(self, _: Context, _: ListRequest) -> Result<Vec<SegmentSummary>, Error> {
        self.answer().await;
        self.check_quorum()?;
        self.state.lock().unwrap().script.lists.clone().unwrap()
    }

    async fn show(self, _: Context, name: Name, _: Duration) -> Result<SegmentDetail, Error> {
        self.check_quorum()?;
        let summary = SegmentSummary {
            name,
            kind: Kind::File,
            owner: None,
            epoch: Epoch(1),
            head: None,
            size: None,
            digest: None,
            modified: WallTime(0),
            under_replicated: false,
        };
        Ok(SegmentDetail {
            summary,
            segment: saved().segment,
            versions: Vec::new(),
            replicas_wanted: None,
            waiting_for: None,
            labels: BTreeMap::new(),
            lease: None,
            archive: None,
            revision: 1,
        })
    }

    async fn watch(self, _: Context, request: WatchRequest) -> Result<Watched, Error> {
        self.state.lock().unwrap().watches_seen.push(request);
        self.answer().await;
        let next = {
            let mut state = self.state.lock().unwrap();
            if state.script.watches.is_empty() { None } else { Some(state.script.watches.remove(0)) }
        };
        match next {
            Some(answer) => Ok(answer),
            None => std::future::pending().await,
        }
    }

    async fn remove(self, _: Context, _: RemoveRequest) -> Result<(), Error> {
        panic!("unexpected request")
    }

    async fn claim(self, _: Context, request: ClaimRequest) -> Result<Claimed, Error> {
        self.state.lock().unwrap().claims_seen.push(request.request);
        self.answer().await;
        Ok(Claimed { name: request.name, owner: node(), epoch: Epoch(2), head: None, lease: request.lease })
    }

    async fn renew(self, _: Context, _: RenewRequest) -> Result<Duration, Error> {
        panic!("unexpected request")
    }

    async fn release(self, _: Context, _: ReleaseRequest) -> Result<(), Error> {
        panic!("unexpected request")
    }

    async fn nodes(self, _: Context, _: Duration) -> Result<Vec<NodeInfo>, Error> {
        let others = self.state.lock().unwrap().script.others.clone();
        let info = |(name, state): (&str, NodeState)| NodeInfo {
            id: NodeId(1),
            name: name.parse().unwrap(),
            role: Role::Executor,
            zone: String::new(),
            state,
            voter: true,
            leader: false,
            endpoint: String::new(),
            data_endpoint: String::new(),
            copies: 0,
            bytes: 0,
            capacity: u64::MAX,
            last_seen_ms: None,
        };
        Ok([("n1", NodeState::Up)].into_iter().chain(others).map(info).collect())
    }

    async fn status(self, _: Context, _: Duration) -> Result<ClusterStatus, Error> {
        panic!("unexpected request")
    }

    async fn health(self, _: Context) -> Health {
        panic!("unexpected request")
    }

    async fn join(self, _: Context, _: JoinRequest) -> Result<Joined, Error> {
        panic!("unexpected request")
    }

    async fn drain(self, _: Context, _: NodeName, _: bool, _: Duration) -> Result<(), Error> {
        panic!("unexpected request")
    }

    async fn pin(self, _: Context, _: PinRequest) -> Result<(), Error> {
        panic!("unexpected request")
    }

    async fn unpin(self, _: Context, _: UnpinRequest) -> Result<(), Error> {
        panic!("unexpected request")
    }

    async fn peers(self, _: Context, _: Duration) -> Vec<PeerInfo> {
        Vec::new()
    }

    async fn repairs(self, _: Context, _: Duration) -> Result<Repairs, Error> {
        panic!("unexpected request")
    }

    async fn drained(self, _: Context, _: NodeName, _: bool, _: Duration) -> Result<Drain, Error> {
        panic!("unexpected request")
    }

    async fn removal(self, _: Context, _: NodeName, _: bool, _: Duration) -> Result<Removal, Error> {
        panic!("unexpected request")
    }

    async fn remove_node(self, _: Context, _: RemoveNodeRequest) -> Result<Progress<()>, Error> {
        panic!("unexpected request")
    }

    async fn check_stop(self, _: Context, _: NodeName, _: Duration) -> Result<Health, Error> {
        panic!("unexpected request")
    }

    async fn restore(self, _: Context, _: RestoreRequest) -> Result<(), Error> {
        panic!("unexpected request")
    }

    async fn global(self, _: Context, _: Duration) -> Result<GlobalStatus, Error> {
        panic!("unexpected request")
    }

    async fn recovery(self, _: Context, _: Duration) -> Result<Option<Recovery>, Error> {
        panic!("unexpected request")
    }

    async fn resume(self, _: Context, _: Duration) -> Result<(), Error> {
        panic!("unexpected request")
    }
}
