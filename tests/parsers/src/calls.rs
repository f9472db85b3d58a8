//! Fuzz targets for tarpc requests and replies of clients and members, decoded with the production codec.

use std::pin::pin;
use std::time::Duration;

use bincode::Options;
use cairn_client_protocol::api::access::{
    Access, AccessReport, AddKey, Close, IsClosed, Issued, KeyInfo, NodeAccess, RemoveKey, RenewKey, RestoreKeys,
    Rotate, ShowAccess,
};
use cairn_client_protocol::api::call::{CairnJsonRequest, CairnJsonResponse, Call};
use cairn_client_protocol::api::upgrade::Join;
use cairn_client_protocol::api::{
    self, CairnRequest, CairnResponse, Code, Error, FRAME_BYTES_MAX, JoinRequest, LoadRequest, Progress, SaveRequest,
    WatchRequest,
};
use cairn_client_protocol::codec;
use cairn_client_protocol::key::Secret;
use cairn_node::raft::message::{AppendRequest, VoteRequest};
use cairn_node::raft::rpc::{self, NotNow, PeerRequest, PeerResponse, Stopped};
use cairn_node::raft::types::Vote;
use cairn_store::access::{Grant, PublicKey, Who};
use cairn_store::archive::Policy;
use cairn_store::id::{ClusterId, CopyId, Incarnation, RequestId};
use cairn_store::meta::{Command, Source};
use cairn_store::node::{Profile, Role};
use cairn_store::segment::{Ack, Kind, Version};
use cairn_store::time::LogTime;
use futures::StreamExt;
use futures::executor::block_on;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tarpc::{ClientMessage, Request, Response};
use uuid::Uuid;

use crate::log::{NODE_KEYS, key_commands, sample_grant};
use crate::{assert_round_trip, named};

/// Parses `bytes` as requests and replies of the public service. Both nodes and clients must treat these as
/// untrusted.
pub fn client(bytes: &[u8]) {
    requests::<CairnRequest, CairnResponse>(bytes);
    responses::<CairnRequest, CairnResponse>(bytes);
    json(bytes);
}

/// Parses `bytes` as the JSON requests and replies that were added in 0.2.0.
fn json(bytes: &[u8]) {
    let stream = || tokio::io::join(bytes, tokio::io::sink());
    let mut requests = pin!(codec::json::<_, ClientMessage<CairnJsonRequest>, Response<CairnJsonResponse>>(stream()));
    while let Some(Ok(message)) = block_on(requests.next()) {
        if let ClientMessage::Request(Request { message: CairnJsonRequest::Call { request, .. }, .. }) = message {
            document(&request);
        }
    }
    let mut replies = pin!(codec::json::<_, Response<CairnJsonResponse>, ClientMessage<CairnJsonRequest>>(stream()));
    while let Some(Ok(response)) = block_on(replies.next()) {
        if let Ok(CairnJsonResponse::Call(Ok(reply))) = response.message {
            document(&reply);
        }
    }
}

/// Parses a JSON document as each request and its reply, so that the fuzzer need not guess the request's name.
fn document(value: &Value) {
    fn call<C: Call>(value: &Value) {
        assert_json_round_trip::<C>(value);
        assert_json_round_trip::<C::Reply>(value);
    }
    macro_rules! each {
        ($($($request:ident)::+ => $name:literal -> $reply:ty, $is_mutating:expr;)*) => {
            $(call::<api::$($request)::+>(value);)*
        };
    }
    cairn_client_protocol::with_calls!(each);
}

fn assert_json_round_trip<T: Serialize + DeserializeOwned>(value: &Value) {
    let Ok(parsed) = serde_json::from_value::<T>(value.clone()) else { return };
    let written = serde_json::to_value(parsed).expect("a decoded value encodes");
    let again: T = serde_json::from_value(written.clone()).expect("an encoded value decodes");
    assert_eq!(serde_json::to_value(again).ok(), Some(written), "the value changed in a round trip");
}

/// Parses `bytes` as requests and replies between members.
pub fn member(bytes: &[u8]) {
    requests::<PeerRequest, PeerResponse>(bytes);
    responses::<PeerRequest, PeerResponse>(bytes);
}

/// Parses `bytes` both as a stream of frames and as the body of one frame.
fn requests<Req: Serialize + DeserializeOwned, Resp: Serialize + DeserializeOwned>(bytes: &[u8]) {
    for stream in [bytes, &framed(bytes)] {
        let stream = tokio::io::join(stream, tokio::io::sink());
        let mut messages = pin!(codec::answering::<_, Req, Resp>(stream));
        while let Some(Ok(message)) = block_on(messages.next()) {
            if let ClientMessage::Request(request) = message {
                assert_round_trip(options, &request.message);
            }
        }
    }
}

fn responses<Req: Serialize + DeserializeOwned, Resp: Serialize + DeserializeOwned>(bytes: &[u8]) {
    for stream in [bytes, &framed(bytes)] {
        let stream = tokio::io::join(stream, tokio::io::sink());
        let mut messages = pin!(codec::transport::<_, Response<Resp>, ClientMessage<Req>>(stream));
        while let Some(Ok(response)) = block_on(messages.next()) {
            // tarpc's own errors do not round-trip: it writes their kind as a signed number and reads back a
            // different one.
            if let Ok(message) = response.message {
                assert_round_trip(options, &message);
            }
        }
    }
}

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_limit(FRAME_BYTES_MAX as u64)
}

/// Wraps `bytes` in one frame.
fn framed(bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("a short message");
    [&length.to_be_bytes(), bytes].concat()
}

fn request<T: Serialize>(message: T) -> Vec<u8> {
    let request = ClientMessage::Request(Request { context: rpc::context(), id: 7, message });
    options().serialize(&request).unwrap()
}

fn response<T: Serialize>(message: T) -> Vec<u8> {
    options().serialize(&Response { request_id: 7, message: Ok(message) }).unwrap()
}

/// Returns most kinds of client request, and some replies.
pub fn client_seeds() -> Vec<(String, Vec<u8>)> {
    let id = RequestId(Uuid::from_u128(3));
    let wait = Duration::from_secs(30);
    let name = || "app/state".parse().unwrap();
    let save = SaveRequest {
        request: id,
        wait,
        name: name(),
        file: "state.db".into(),
        kind: Kind::File,
        replicas: 2,
        ack: Ack::Quorum,
        keep: 3,
        if_version: Some(Version(4)),
        epoch: None,
        labels: [("app".to_owned(), "postgres".to_owned())].into(),
        archive: Some(Policy::Every(3)),
    };
    let mut inline = api::file::Save::from(save.clone());
    inline.inline = api::file::Inline::new([1, 2, 3, 4].into());
    let address = |port: u16| format!("127.0.0.1:{port}");
    let profile = Profile {
        name: "n1".parse().unwrap(),
        role: Role::Executor,
        zone: "a".into(),
        rpc: address(1),
        data: address(2),
        http: address(3),
        capacity: 1 << 40,
    };
    let join = JoinRequest { incarnation: Incarnation(Uuid::from_u128(9)), profile, wait };
    let watch = WatchRequest { prefix: "app/".into(), from: Some(3), cluster: None, wait };
    let refused = Error::new(Code::Conflict, "the name is taken").hint("use another one");
    let hello = request(CairnRequest::Hello {});
    let json_join = |keys| json_request(&Join::new(join.incarnation, join.profile.clone(), keys, wait));
    let seeds = named([
        ("hello", hello.clone()),
        ("json", json_join(None)),
        ("join-with-keys", json_join(Some(NODE_KEYS))),
        ("two-frames", [framed(&hello), framed(&hello)].concat()),
        ("save-inline", json_request(&inline)),
        ("save", request(CairnRequest::Save { request: save })),
        ("load", request(CairnRequest::Load { request: load_request() })),
        ("join", request(CairnRequest::Join { request: join })),
        ("watch", request(CairnRequest::Watch { request: watch })),
        ("show", request(CairnRequest::Show { name: name(), wait })),
        ("running", response(CairnResponse::Save(Ok(Progress::Running { done: 1, total: 2, steps: 3 })))),
        ("refused", response(CairnResponse::Load(Err(refused)))),
        ("nodes", response(CairnResponse::Nodes(Ok(Vec::new())))),
    ]);
    [seeds, key_seeds()].concat()
}

fn load_request() -> LoadRequest {
    LoadRequest {
        request: RequestId(Uuid::from_u128(3)),
        wait: Duration::from_secs(30),
        name: "app/state".parse().unwrap(),
        version: Some(Version(4)),
        on: Some("n2".parse().unwrap()),
        claim: true,
        lease: Some(Duration::from_secs(5)),
        stale: false,
        from_tier: true,
    }
}

fn json_request<C: Call>(call: &C) -> Vec<u8> {
    let message = CairnJsonRequest::Call { name: C::NAME.into(), request: serde_json::to_value(call).unwrap() };
    let request = ClientMessage::Request(Request { context: rpc::context(), id: 7, message });
    framed(&serde_json::to_vec(&request).unwrap())
}

fn json_response<C: Call>(reply: &C::Reply) -> Vec<u8> {
    let message = Ok(CairnJsonResponse::Call(Ok(serde_json::to_value(reply).unwrap())));
    framed(&serde_json::to_vec(&Response { request_id: 7, message }).unwrap())
}

/// Returns the JSON requests that concern keys, and their replies.
fn key_seeds() -> Vec<(String, Vec<u8>)> {
    let request = RequestId(Uuid::from_u128(3));
    let wait = Duration::from_secs(30);
    let (key, grant) = sample_grant();
    let Grant { name, rights, pin, span, .. } = grant.clone();
    let source = Source { cluster: ClusterId(Uuid::from_u128(2)), revision: 70 };
    let info = KeyInfo { public: key, grant: grant.clone(), remaining: span };
    let node = NodeAccess { node: "n1".parse().unwrap(), key: Some(NODE_KEYS.member), report: Some(access_report()) };
    let access = Access { is_closed: true, cluster_key: Some(pin), nodes: vec![node], keys: vec![info.clone()] };
    let add = AddKey { request, name: name.clone(), key, rights, span, is_invitation: false, wait };
    named([
        ("add-key", json_request(&add)),
        ("renew-key", json_request(&RenewKey { request, name: name.clone(), key, span, grace: wait, wait })),
        ("remove-key", json_request(&RemoveKey { request, name, wait })),
        ("show-access", json_request(&ShowAccess { wait })),
        ("close", json_request(&Close { wait })),
        ("rotate", json_request(&Rotate { request, wait })),
        ("restore-keys", json_request(&RestoreKeys { source, time: LogTime(7), grants: vec![(key, grant)], wait })),
        ("is-closed", json_request(&IsClosed {})),
        ("issued", json_response::<AddKey>(&Issued { key: info, endpoints: vec!["127.0.0.1:1".into()] })),
        ("access", json_response::<ShowAccess>(&access)),
    ])
}

fn access_report() -> AccessReport {
    AccessReport {
        is_closed: true,
        cluster_key: Some(PublicKey([5; 32])),
        keyless: vec![("10.0.0.9".into(), Duration::from_secs(3))],
    }
}

/// Returns Raft messages and other requests and replies between members.
pub fn member_seeds() -> Vec<(String, Vec<u8>)> {
    let vote = Vote::new_committed(3, 1);
    let entries = crate::log::entries();
    let append = AppendRequest { vote, prev_log_id: None, entries, leader_commit: None };
    let ask = VoteRequest { vote, last_log_id: None, leadership_transfer: false };
    let copy = CopyId(Uuid::from_u128(2));
    let who = Who::Key(sample_grant().0);
    let proposals = key_commands().into_iter();
    let proposals =
        proposals.map(|(name, command)| (format!("propose-{name}"), request(PeerRequest::Propose { command })));
    let seeds = named([
        ("append", request(PeerRequest::Append { request: append })),
        ("vote", request(PeerRequest::Vote { request: ask })),
        ("propose", request(PeerRequest::Propose { command: Command::Tick })),
        ("renew", request(PeerRequest::Renew { copy, time: LogTime(7) })),
        ("ping", request(PeerRequest::Ping {})),
        ("stopped", response(PeerResponse::Append(Err(Stopped("a full disk".into()))))),
        ("not-now", response(PeerResponse::Propose(Err(NotNow::Unsure)))),
        ("heard", response(PeerResponse::Heard(Ok(vec![(cairn_store::id::NodeId(1), 5)])))),
        ("load-for", request(PeerRequest::LoadFor { who, request: load_request() })),
        ("cluster-secrets", request(PeerRequest::ClusterSecrets {})),
        ("secrets", response(PeerResponse::ClusterSecrets(vec![Secret([1; 32]), Secret([2; 32])]))),
        ("access-report", request(PeerRequest::AccessReport {})),
        ("reported", response(PeerResponse::AccessReport(access_report()))),
    ]);
    seeds.into_iter().chain(proposals).collect()
}
