//! Tests of endpoints that cannot lead to a node.

use cairn_client_protocol::api::Code;
use cairn_client_requests::connection::Client;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::TIMEOUT;
use crate::fake::{Fake, Script, bind};

/// Checks that requests to both services fail without a retry, with this code and a hint that contains `advice`.
async fn assert_final(endpoint: &str, code: Code, advice: &str) {
    let client = Client::new(vec![endpoint.into()], TIMEOUT);
    for error in [client.status().await.unwrap_err(), client.upgrade().await.unwrap_err()] {
        assert_eq!((error.code, error.retryable), (code, false), "{error}");
        let hint = error.hint.unwrap();
        assert!(hint.contains(advice) && !hint.contains("cairnd is running"), "{endpoint}: {hint}");
    }
}

#[tokio::test]
async fn malformed_endpoint_fails_immediately_with_its_correction() {
    let node = Fake::start(Script::default()).await;
    let socket = node.dir().join("socket").display().to_string();
    assert_final("localhost", Code::Invalid, "localhost:7420").await;
    assert_final("localhost:70000", Code::Invalid, "up to 65535").await;
    assert_final("http://localhost", Code::Invalid, "without a scheme").await;
    assert_final(&format!("http://{}", node.endpoint()), Code::Unavailable, "without a scheme").await;
    assert_final(&socket, Code::Invalid, &format!("unix:{socket}")).await;
    assert_final(&format!("unix:{socket}{}", "x".repeat(108)), Code::Unavailable, "107 bytes").await;
}

#[tokio::test]
async fn malformed_endpoint_is_skipped_if_another_replies() {
    let node = Fake::start(Script::default()).await;
    let client = Client::new(vec![format!("http://{}", node.endpoint()), node.endpoint()], TIMEOUT);
    assert_eq!(client.hello().await.unwrap().node.as_str(), "n1");
}

#[tokio::test]
async fn http_server_fails_immediately_with_the_right_port() {
    let listener = bind().await;
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 1024]).await;
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
    });
    assert_final(&address, Code::Internal, "not its HTTP port").await;
}
