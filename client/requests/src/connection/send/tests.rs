use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_client_protocol::api::access::IsClosed;
use cairn_client_protocol::api::agent::ShowSituation;
use cairn_client_protocol::api::call::{CairnJsonRequest, CairnJsonResponse};
use cairn_client_protocol::api::upgrade::ShowUpgrade;
use cairn_client_protocol::api::{CairnRequest, CairnResponse};
use cairn_client_protocol::codec;
use cairn_client_protocol::introduction::First;
use cairn_client_protocol::wire::Welcome;
use cairn_store::id::{ClusterId, Incarnation, NodeId};
use cairn_store::node::Role;
use futures::StreamExt;
use serde_json::json;
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel, serve};

use super::*;
use crate::connection::dial::{Connect, Stream};
use crate::connection::is_unknown_request;

/// Nodes whose endpoint is their release with a port. `proxy:1` is a program of 0.1.0 in front of a new node.
/// `flaky:1` is a new node that drops its first connection. `foreign:1` is in another cluster, which has no leader.
#[derive(Default)]
struct Network {
    connections: AtomicUsize,
}

impl Connect for Network {
    fn connect<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        let release = endpoint.split(':').next().unwrap_or_default().to_owned();
        Box::pin(async move {
            if release == "refused" {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let is_first = self.connections.fetch_add(1, Ordering::Relaxed) == 0;
            let release = match release.as_str() {
                "flaky" if is_first => "proxy".into(),
                "flaky" => "0.3.0".into(),
                _ => release,
            };
            let (client, node) = tokio::io::duplex(4096);
            tokio::spawn(answer(release, node));
            Ok(Box::new(client) as Box<dyn Stream>)
        })
    }
}

fn hello_of(release: &str) -> Hello {
    Hello {
        node: "n1".parse().unwrap(),
        id: NodeId(1),
        cluster: ClusterId(Uuid::from_u128((release == "foreign").into())),
        incarnation: Incarnation(Uuid::nil()),
        process: Uuid::nil(),
        role: Role::Executor,
        spool: "/spool".into(),
        data: "n1:2".into(),
        version: if release == "proxy" { "0.3.0" } else { release }.into(),
    }
}

async fn answer(release: String, mut stream: tokio::io::DuplexStream) {
    let is_json = matches!(First::receive(&mut stream).await.unwrap(), First::Introduction(_));
    if is_json && ["0.1.0", "proxy"].contains(&release.as_str()) {
        return;
    }
    wire::send(&mut stream, &Welcome(Ok(()))).await.unwrap();
    let hello = hello_of(&release);
    if !is_json {
        let old = move |_: Context, _: CairnRequest| async move { Ok(CairnResponse::Hello(hello)) };
        let requests = BaseChannel::with_defaults(codec::answering(stream)).execute(serve(old));
        return requests.for_each(|request| request).await;
    }
    let new = move |_: Context, CairnJsonRequest::Call { name, .. }| async move {
        Ok(CairnJsonResponse::Call(match name.as_str() {
            ShowUpgrade::NAME if release == "foreign" => Err(Error::unavailable("no leader")),
            ShowUpgrade::NAME => Ok(json!({ "level": 3, "newest": 3, "nodes": [] })),
            Greet::NAME if release != "0.2.0" => Ok(json!(hello)),
            _ => Err(Error::new(Code::Invalid, format!("n1 runs {release}, which does not know the request {name}"))),
        }))
    };
    BaseChannel::with_defaults(codec::json(stream)).execute(serve(new)).for_each(|request| request).await;
}

fn client(endpoints: &[&str]) -> (Client, Arc<Network>) {
    let (network, endpoints) = (Arc::new(Network::default()), endpoints.iter().map(ToString::to_string).collect());
    (Client::with_connect(network.clone(), endpoints, Duration::from_secs(5)), network)
}

#[tokio::test(start_paused = true)]
async fn requests_share_one_connection_unless_the_node_is_older() {
    for (release, connections) in [("0.3.0", 1), ("0.2.0", 2), ("0.1.0", 2)] {
        let (client, network) = client(&[&format!("{release}:1")]);
        for _ in 0..2 {
            assert_eq!(client.hello().await, Ok(hello_of(release)));
            assert_eq!(client.upgrade().await.is_ok(), ["0.3.0", "0.2.0"].contains(&release), "{release}");
        }
        assert_eq!(network.connections.load(Ordering::Relaxed), connections, "{release}");
    }
}

#[tokio::test]
async fn request_that_a_node_lacks_goes_to_a_newer_one() {
    assert!(client(&["0.1.0:1", "refused:1", "0.3.0:1"]).0.upgrade().await.unwrap().is_finished());
    let error = client(&["0.1.0:1", "refused:1", "0.1.0:2"]).0.upgrade().await.unwrap_err();
    assert_eq!(error.message, "node n1 runs cairnd 0.1.0, which does not support this request");
}

#[tokio::test(start_paused = true)]
async fn only_a_node_of_the_first_release_is_assumed_to_be_open() {
    assert_eq!(client(&["0.1.0:1"]).0.send(&IsClosed {}).await, Ok(false));
    assert_eq!(client(&["proxy:1"]).0.send(&IsClosed {}).await.unwrap_err().code, Code::Unavailable);
}

#[tokio::test]
async fn proxy_of_the_first_release_serves_the_requests_of_that_release() {
    assert_eq!(client(&["proxy:1"]).0.hello().await, Ok(hello_of("proxy")));
}

#[tokio::test]
async fn node_that_drops_one_connection_is_not_taken_for_an_old_one() {
    assert!(client(&["flaky:1"]).0.upgrade().await.unwrap().is_finished());
}

#[tokio::test]
async fn invalid_endpoint_fails_a_request_only_if_there_is_no_other() {
    assert!(client(&["mistyped", "refused:1", "0.3.0:1"]).0.upgrade().await.unwrap().is_finished());
    assert_eq!(client(&["mistyped"]).0.upgrade().await.unwrap_err().code, Code::Invalid);
}

#[tokio::test(start_paused = true)]
async fn request_is_not_retried_in_another_cluster() {
    let error = client(&["foreign:1", "0.3.0:1"]).0.upgrade().await.unwrap_err();
    assert_eq!(error.message, "no leader (gave up after 5s)");
}

#[tokio::test]
async fn unknown_request_differs_from_an_invalid_one() {
    let request =
        ShowSituation { name: "app".parse().unwrap(), is_node_sick: false, refused_size: 0, wait: Duration::ZERO };
    for (endpoint, is_unknown) in [("0.1.0:1", true), ("0.2.0:1", true), ("mistyped", false)] {
        let error = client(&[endpoint]).0.send(&request).await.unwrap_err();
        assert_eq!((error.code, is_unknown_request(&error)), (Code::Invalid, is_unknown), "{error}");
    }
}
