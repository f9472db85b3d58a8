//! Connections: dialling, data-plane frames, fetching copies, and the service's codec.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_client::api::{CairnClient, CairnRequest, CairnResponse};
use cairn_client::codec::{Answering, Codec, PATIENCE_MAX, answering, context, transport};
use cairn_client::dial::{CONNECT_MAX, Connect, DialError, SocketConnect, Stream, channel, connect_any, dial};
use cairn_client::fetch::{Fetch, FetchError, Range, Wanted};
use cairn_client::wire::{
    AskBackup, BODY_BYTES_MAX, BackupAnswer, BackupOf, Body, Greeting, HEADER_BYTES, Header, Kind, MAGIC, Offer,
    PROTOCOL, Pull, PullAnswer, Push, PushAnswer, PushDone, Refusal, RefusalCode, Sealed, Welcome, WelcomeResult,
    WireError, decode, encode, receive, receive_bytes, send, send_bytes,
};
use cairn_store::digest::{Digest, Mismatch};
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Receipt, Version};
use cairn_store::time::LogTime;
use futures::future::BoxFuture;
use tarpc::context::Context;
use tarpc::serde_transport::Transport;
use tarpc::{ClientMessage, Response};
use tokio::net::TcpStream;
use uuid::Uuid;

use crate::{error, value};

fn traits() {
    value::<(Greeting, Welcome, Push, PushAnswer, Sealed, PushDone, Pull, PullAnswer, Offer)>();
    value::<(AskBackup, BackupOf, BackupAnswer, Refusal, RefusalCode)>();
    error::<DialError>();
    error::<FetchError>();
    error::<WireError>();
    error::<Refusal>();
}

/// A custom transport supplied by the application.
struct Tunnel;

impl Connect for Tunnel {
    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Connect::connect(&SocketConnect, endpoint)
    }
}

async fn dials(addresses: Vec<SocketAddr>) -> Result<CairnClient, DialError> {
    let _: io::Result<TcpStream> = connect_any(addresses).await;
    let stream: Box<dyn Stream> = dial(&Tunnel, "127.0.0.1:7420", CONNECT_MAX).await?;
    Ok(channel(stream))
}

fn dial_errors(error: DialError) -> bool {
    let passing: bool = DialError::passing(&error);
    match error {
        DialError::Connect(error) => io::Error::kind(&error) == io::ErrorKind::NotFound,
        DialError::Timeout(limit) => limit == Duration::ZERO,
        DialError::Greeting(error) => matches!(error, WireError::Magic),
        DialError::Refused(refusal) => refusal.code == RefusalCode::Busy,
        DialError::Address => passing,
    }
}

type Caller = Transport<TcpStream, Response<CairnResponse>, ClientMessage<CairnRequest>, CallerCodec>;
type CallerCodec = Codec<Response<CairnResponse>, ClientMessage<CairnRequest>>;
type Server = Transport<TcpStream, ClientMessage<CairnRequest>, Response<CairnResponse>, Answering>;

fn codecs(one: TcpStream, other: TcpStream) -> (Caller, Server) {
    let _: (Context, Duration) = (context(), PATIENCE_MAX);
    (transport(one), answering(other))
}

async fn copies(wanted: Wanted) -> Result<Vec<u8>, FetchError> {
    let Wanted { request, copy, size, digest } = wanted;
    let wanted = Wanted { request, copy, size, digest };
    let mut fetch: Fetch = Fetch::open(&SocketConnect, "127.0.0.1:7421", wanted, 0, Duration::from_secs(5)).await?;
    let mut bytes = Vec::new();
    while let Some(block) = Fetch::next(&mut fetch).await? {
        bytes.extend::<Vec<u8>>(block);
    }
    Ok(bytes)
}

fn fetch_errors(error: FetchError) -> bool {
    let _: [bool; 3] = [FetchError::bad_copy(&error), FetchError::is_gone(&error), FetchError::passing(&error)];
    match error {
        FetchError::Dial(error) => DialError::passing(&error),
        FetchError::Wire(error) => matches!(error, WireError::Checksum),
        FetchError::Refused(refusal) => refusal.code == RefusalCode::Gone,
        FetchError::Mismatch(mismatch) => mismatch == Mismatch::Table,
        FetchError::Other(size, digest) => size == 0 && digest == Digest::of(b""),
        FetchError::Idle(limit) => limit == Duration::ZERO,
    }
}

fn ranges(bytes: &[u8]) -> &[u8] {
    let range: Range = Range::all(10);
    let _: (u64, u64) = (Range::end(&range), Range::first_block(&range));
    Range::cut(&Range { offset: range.offset, length: range.length }, 0, bytes)
}

async fn frames(stream: &mut TcpStream, body: &[u8]) -> Result<Kind, WireError> {
    let bytes: Vec<u8> = encode(Kind::Pull, body)?;
    let header: [u8; HEADER_BYTES] = *bytes.first_chunk().unwrap();
    let header: Header = Header::decode(&header)?;
    let _: (u16, usize) = (header.kind, header.length);
    let () = Header::check(&header, body)?;
    let _: ([u8; 4], u16, usize) = (MAGIC, PROTOCOL, BODY_BYTES_MAX);
    let () = send(stream, &Greeting::Client).await?;
    let () = send_bytes(stream, Kind::Greeting, body).await?;
    let _: Welcome = receive(stream).await?;
    let (_, body): (u16, Vec<u8>) = receive_bytes(stream).await?;
    let _: Welcome = decode(&body)?;
    Ok(Welcome::KIND)
}

fn kinds(kind: Kind) -> u16 {
    match kind {
        Kind::Greeting | Kind::Welcome | Kind::Push | Kind::PushAnswer | Kind::Sealed | Kind::PushDone => {}
        Kind::Pull | Kind::PullAnswer | Kind::Snapshot | Kind::SnapshotPiece | Kind::SnapshotDone => {}
        Kind::AskBackup | Kind::BackupAnswer | Kind::BackupPiece => {}
    }
    kind as u16
}

fn every_body_has_a_kind() -> [Kind; 10] {
    fn kind<B: Body>() -> Kind {
        B::KIND
    }
    [
        kind::<Greeting>(),
        kind::<Welcome>(),
        kind::<Push>(),
        kind::<PushAnswer>(),
        kind::<Sealed>(),
        kind::<PushDone>(),
        kind::<Pull>(),
        kind::<PullAnswer>(),
        kind::<AskBackup>(),
        kind::<BackupAnswer>(),
    ]
}

fn greetings(greeting: Greeting, refusal: Refusal) -> WelcomeResult {
    match greeting {
        Greeting::Client => Ok(()),
        Greeting::Node { cluster, from, to } => {
            let _: (ClusterId, [(NodeId, Incarnation); 2]) = (cluster, [from, to]);
            Welcome(Err(refusal)).0
        }
    }
}

fn pushes(uuid: Uuid, name: Name, receipt: Receipt) -> (Push, PushAnswer, Sealed, PushDone) {
    let push = Push {
        request: RequestId(uuid),
        segment: SegmentId(uuid),
        name,
        version: Version(1),
        epoch: Epoch(1),
        save: true,
        copy: CopyId(uuid),
        size: 1,
    };
    let sealed = Sealed { digest: Digest::of(b""), table: 32, time: LogTime(1) };
    (push, PushAnswer(Ok(())), sealed, PushDone(Ok(receipt)))
}

fn pulls(uuid: Uuid) -> (Pull, PullAnswer) {
    let pull = Pull { request: RequestId(uuid), copy: CopyId(uuid), from_block: 0 };
    (pull, PullAnswer(Ok(Offer { size: 1, digest: Digest::of(b""), table: 32 })))
}

fn backups(of: BackupOf) -> (AskBackup, BackupAnswer) {
    match of {
        BackupOf::Cluster => {}
        BackupOf::Stored(cluster) | BackupOf::Manifests(cluster) => {
            let _: Option<ClusterId> = cluster;
        }
    }
    (AskBackup { wait: Duration::ZERO, of }, BackupAnswer(Ok(())))
}

fn refusals(code: RefusalCode) -> Refusal {
    match code {
        RefusalCode::Stranger | RefusalCode::Protocol | RefusalCode::Busy | RefusalCode::Full => {}
        RefusalCode::StaleEpoch | RefusalCode::Gone | RefusalCode::Corrupt | RefusalCode::Other => {}
        RefusalCode::Removed => {}
    }
    Refusal { code, message: String::new() }
}

fn wire_errors(error: WireError) -> WireError {
    match error {
        WireError::Io(error) => WireError::from(error),
        WireError::Magic | WireError::Checksum => error,
        WireError::Protocol(protocol) => WireError::Protocol(u16::max(protocol, 1)),
        WireError::Kind { found, wanted } => WireError::Kind { found: wanted, wanted: found },
        WireError::TooLong(length) => WireError::TooLong(u32::max(length, 1)),
        WireError::Body(why) => WireError::Body(String::clone(&why)),
    }
}
