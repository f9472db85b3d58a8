//! The writer of a commit log: the owner's node, which passes each of the agent's records to all keepers.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::wire;
use cairn_client_protocol::wire::commit_log::{Append, KeepLog, LOG_IDLE, LogRecord, LogReply, OpenLog};
use cairn_store::access::{Denial, Names, Right};
use cairn_store::commit_log::{CommitLog, LogBase, RECORD_BYTES_MAX};
use cairn_store::id::{CommitLogId, NodeId};
use cairn_store::level::Level;
use cairn_store::meta::{Command, LogCommand, keepers};
use cairn_store::name::Name;
use cairn_store::segment::Version;
use futures::StreamExt;
use futures::future::{join, maybe_done, try_join_all};
use futures::stream::FuturesUnordered;
use tokio::io::BufReader;

use super::appending::{Appending, sealed};
use super::{BUFFER_BYTES, Connection, KeptLog, Logs};
use crate::access::gate::caller::Caller;
use crate::cluster::encrypted::Port;
use crate::cluster::propose::{denied, needs_upgrade};
use crate::env::Stream;
use crate::support::repeats::routine;

/// Time-out of each step of an opening. An fsync waits meanwhile.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a keeper may be later than the writer, in addition to the time that it took to create the log.
const SILENCE_MAX: Duration = Duration::from_millis(250);
/// Further time for each byte of the record. It suffices for 10 MB/s.
const SILENCE_PER_BYTE: Duration = Duration::from_nanos(100);
/// Size of the unfolded records from which the next one waits for a fold, in bytes.
const UNFOLDED_BYTES_MAX: u64 = 64 << 20;

/// Opens a log for an agent, and appends its records until the first error.
pub async fn serve(logs: &Arc<Logs>, stream: Box<dyn Stream>, caller: &Arc<Caller>) {
    let mut agent = BufReader::with_capacity(BUFFER_BYTES, stream);
    let Ok(request) = logs.within::<OpenLog>(logs.limits.idle, wire::receive(&mut agent)).await else { return };
    let name = &request.name;
    caller.note_request();
    let opened = Writer::open(logs, caller, &request).await;
    caller.audit("append", name.as_str(), None, opened.as_ref().err());
    match opened {
        Ok(writer) => logs.env.alone(writer.serve(agent)).await,
        // The agent may be gone.
        Err(error) => drop(logs.reply(&mut agent, Err(error)).await),
    }
}

struct Writer {
    logs: Arc<Logs>,
    caller: Arc<Caller>,
    request: OpenLog,
    own: Appending,
    /// The other keepers.
    keepers: Vec<(NodeId, Connection)>,
    /// The time that they took to create the log.
    latency: Duration,
}

impl Writer {
    /// Creates the log on all keepers, and then records it in the replicated state.
    async fn open(logs: &Arc<Logs>, caller: &Arc<Caller>, request: &OpenLog) -> Result<Self, Error> {
        let Logs { env, cluster, .. } = &**logs;
        let OpenLog { name, epoch, head, others } = request;
        check_rights(caller, name)?;
        let state = cluster.read(env.clock.now() + OPEN_TIMEOUT).await?.state;
        if state.level < Level::COMMIT_LOGS {
            return Err(needs_upgrade(Level::COMMIT_LOGS));
        }
        let changed = || Error::new(Code::Conflict, format!("{name} has changed since version {head}"));
        let known = state
            .by_name(name)
            .filter(|known| (known.owner, known.epoch, known.head) == (Some(cluster.me()), *epoch, *head));
        let segment = known.map(|known| known.id).filter(|id| !state.logs.contains_key(id)).ok_or_else(changed)?;
        let base =
            LogBase { version: *head, digest: state.head_of(segment).ok_or_else(changed)?.digest, position: 0 };
        let nodes = keepers::choose(&state, segment, cluster.me(), others.clone());
        let nodes =
            nodes.ok_or_else(|| Error::unavailable(format!("too few nodes have version {head} of {name}")))?;

        let keep = KeepLog { log: CommitLogId(env.uuid()), segment, base };
        let begun = env.clock.now();
        let connected = try_join_all(nodes.iter().skip(1).map(|node| connect(logs, *node, keep)));
        let (keepers, own) = join(connected, Appending::create(logs, keep)).await;
        let writer = Self {
            logs: logs.clone(),
            caller: caller.clone(),
            request: request.clone(),
            own: own?,
            keepers: keepers?,
            latency: env.clock.now().saturating_sub(begun),
        };

        let open =
            Command::Log(LogCommand::Open { segment, log: keep.log, epoch: *epoch, head: *head, keepers: nodes });
        cluster
            .propose_and_see(open.by(caller.who()), env.clock.now() + OPEN_TIMEOUT)
            .await?
            .map_err(|_| changed())?;
        Ok(writer)
    }

    async fn serve(mut self, mut agent: Connection) {
        let (logs, name) = (self.logs.clone(), &self.request.name.clone());
        agent.get_mut().move_here();
        self.keepers.iter_mut().for_each(|(_, connection)| connection.get_mut().move_here());
        routine!(logs.cluster, name, "opened a commit log", %name, keepers = self.keepers.len() + 1);
        let Err(error) = self.run(&mut agent).await;
        drop(self);
        routine!(logs.cluster, name, "sealed a commit log", %name, reason = %error);
        // The agent may be gone.
        let _ = logs.reply(&mut agent, Err(error)).await;
    }

    async fn run(&mut self, agent: &mut Connection) -> Result<!, Error> {
        let logs = self.logs.clone();
        let mut head = self.request.head;
        loop {
            let next = async {
                wire::send(agent, &LogReply(Ok(head))).await?;
                let append: Append = wire::receive(agent).await?;
                let bytes = u32::try_from(append.length.min(RECORD_BYTES_MAX)).unwrap_or(u32::MAX);
                let memory = logs.receiving.acquire_many(bytes).await;
                Ok((LogRecord::receive(agent, append).await?, memory))
            };
            let (record, _memory) = logs.within(LOG_IDLE, next).await?;
            check_rights(&self.caller, &self.request.name)?;
            head = self.until_room().await?;
            self.append(Arc::new(record)).await?;
        }
    }

    /// Waits while the folds are far behind, and returns the head. Fails if the log should end.
    async fn until_room(&mut self) -> Result<Version, Error> {
        let Self { logs, own, request, .. } = self;
        let KeptLog { id, segment, .. } = *own.log;
        let is_behind = |log: &Arc<CommitLog>| own.bytes_after(log.position) > UNFOLDED_BYTES_MAX;
        let mut view = logs.cluster.view.clone();
        let ready = view.wait_for(|view| !view.state.open_log(segment).is_some_and(is_behind));
        let Some(Ok(view)) = logs.env.timeout(LOG_IDLE / 2, ready).await else {
            return Err(Error::unavailable(format!("more than {UNFOLDED_BYTES_MAX} bytes are waiting for a fold")));
        };
        let (count, most) = (self.keepers.len() + 1, *request.others.end());
        if count <= usize::from(most)
            && keepers::choose(&view.state, segment, logs.cluster.me(), 1..=most).is_some_and(|now| now.len() > count)
        {
            return Err(Error::unavailable("another node can become a keeper"));
        }
        Ok(keepers::head(&view.state, segment, id).ok_or_else(sealed)?.version)
    }

    /// Makes a record durable on every keeper.
    async fn append(&mut self, record: Arc<LogRecord>) -> Result<(), Error> {
        let Self { logs, own, keepers, latency, .. } = self;
        let length = u32::try_from(record.patch_file().len()).unwrap_or(u32::MAX);
        let mut silent: Vec<NodeId> = keepers.iter().map(|(node, _)| *node).collect();
        let (written, replied) = {
            let exchanges = keepers.iter_mut().map(|(node, connection)| exchange(*node, connection, &record));
            let mut replies: FuturesUnordered<_> = exchanges.collect();
            let mut all = pin!(maybe_done(async {
                while let Some((node, reply)) = replies.next().await {
                    reply.map_err(|error| format!("node {}: {error}", logs.cluster.name_of(node)))?;
                    silent.retain(|other| *other != node);
                }
                Ok(())
            }));
            let begun = logs.env.clock.now();
            let mut write = pin!(own.append(record.clone()));
            let written = tokio::select! {
                biased;
                () = &mut all => write.await?,
                written = &mut write => written?,
            };
            // A slow write here suggests that the keepers' disks are busy too.
            let allowed =
                SILENCE_MAX + SILENCE_PER_BYTE * length + *latency + logs.env.clock.now().saturating_sub(begun);
            logs.env.timeout(allowed, &mut all).await;
            (
                written,
                all.take_output().unwrap_or_else(|| Err(format!("a keeper has not replied within {allowed:?}"))),
            )
        };
        let mut state = own.log.state();
        state.silent = silent;
        replied.map(|()| state.confirmed = written).map_err(Error::unavailable)
    }
}

/// A patch can reveal the bytes of its parent, so it needs both rights.
fn check_rights(caller: &Caller, name: &Name) -> Result<(), Error> {
    if !caller.is_admitted() {
        return Err(denied(&Denial::Unknown));
    }
    [Right::Save, Right::Load].into_iter().try_for_each(|right| caller.check(right, Names::One(name)))
}

/// Lets another keeper create the log.
async fn connect(logs: &Logs, node: NodeId, keep: KeepLog) -> Result<(NodeId, Connection), Error> {
    let connect = async {
        let mut stream = logs.cluster.links.dial(node, Port::Data, None).await.map_err(io::Error::other)?;
        wire::send(&mut stream, &keep).await?;
        let LogReply(reply) = wire::receive(&mut stream).await?;
        Ok(reply.map(|_| (node, BufReader::new(stream))))
    };
    logs.within(OPEN_TIMEOUT, connect).await?
}

async fn exchange(node: NodeId, connection: &mut Connection, record: &LogRecord) -> (NodeId, Result<Version, Error>) {
    let reply = record.exchange(connection).await.map_err(|error| Error::unavailable(error.to_string()));
    (node, reply.and_then(|LogReply(reply)| reply))
}
