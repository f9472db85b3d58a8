use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::cache::Cache;
use super::*;
use crate::objects::Class;

/// Starts a server that sends these replies, each as lines of JSON. Its task returns the requests.
async fn serve(replies: Vec<(u16, Vec<Value>)>) -> (Api, NamedTempFile, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let token = NamedTempFile::new().unwrap();
    let api = Api::new(&format!("http://{}", listener.local_addr().unwrap()), b"", token.path().into()).unwrap();
    let server = tokio::spawn(async move {
        let mut requests = Vec::new();
        for (status, lines) in replies {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut request = String::new();
            while stream.read_line(&mut request).await.unwrap() > 2 {}
            let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            (&mut stream).take(length.unwrap_or(0)).read_to_string(&mut request).await.unwrap();
            requests.push(request);
            let body = lines.iter().map(Value::to_string).collect::<Vec<_>>().join("\n");
            let reply = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}\n");
            stream.write_all(reply.as_bytes()).await.unwrap();
        }
        requests
    });
    (api, token, server)
}

fn object(name: &str, version: &str) -> Value {
    json!({ "metadata": { "name": name, "uid": name, "resourceVersion": version } })
}

#[tokio::test]
async fn each_request_uses_the_current_token() {
    let (api, token, server) = serve(vec![(404, vec![]); 2]).await;
    for text in ["first", "second"] {
        std::fs::write(&token, text).unwrap();
        assert!(api.get::<Pod>("shop", "db").await.unwrap().is_none());
    }
    let requests = server.await.unwrap();
    assert!(requests[0].contains("Bearer first") && requests[1].contains("Bearer second"), "{requests:?}");
}

#[tokio::test]
async fn changes_carry_preconditions_and_a_conflict_is_no_error() {
    let (api, _token, server) = serve(vec![(409, vec![]); 2]).await;
    let class: Class = serde_json::from_value(object("a", "7")).unwrap();
    assert!(!api.patch(&class, json!({})).await.unwrap());
    assert!(!api.delete::<Class>(&class.metadata.reference(), Deletion::Graceful).await.unwrap());
    let requests = server.await.unwrap();
    assert!(requests[0].ends_with(r#"{"metadata":{"resourceVersion":"7"}}"#), "{requests:?}");
    assert!(requests[1].contains(r#""preconditions":{"uid":"a"}"#), "{requests:?}");
}

#[tokio::test]
async fn cache_reads_all_pages_resumes_its_watch_and_lists_again_after_a_gap() {
    let page = |name, next: &str| {
        let metadata = json!({ "resourceVersion": "2", "continue": next });
        (200, vec![json!({ "metadata": metadata, "items": [object(name, "1")] })])
    };
    let change = |kind: &str, name, version| json!({ "type": kind, "object": object(name, version) });
    let (api, _token, server) = serve(vec![
        page("a", "more"),
        page("b", ""),
        (200, vec![change("ADDED", "c", "3"), change("DELETED", "a", "4"), change("BOOKMARK", "", "9")]),
        (200, vec![json!({ "type": "ERROR", "object": { "code": 410 } })]),
        page("d", ""),
        (200, vec![change("ADDED", "foreign", "3")]),
    ])
    .await;
    let cache = Cache::new(|class: &Class| class.metadata.name != "foreign");
    let mut version = String::new();
    for (succeeds, names) in [(true, "bc"), (false, "bc"), (true, "d")] {
        assert_eq!(cache.watch(&api, &mut version).await.is_ok(), succeeds);
        assert_eq!(cache.objects().await.keys().cloned().collect::<String>(), names);
    }
    let requests = server.await.unwrap();
    assert!(requests[1].contains("continue=more") && requests[3].contains("resourceVersion=9"), "{requests:?}");
}

#[tokio::test]
async fn throttled_read_is_repeated_and_a_throttled_change_is_not() {
    let (api, _token, _server) = serve(vec![(429, vec![]), (200, vec![object("a", "7")]), (429, vec![])]).await;
    let class = api.get::<Class>("", "a").await.unwrap().unwrap();
    assert!(api.throttled_until().is_some());
    assert!(api.patch(&class, json!({})).await.unwrap_err().is_throttled());
}

#[test]
fn retry_after_is_obeyed_within_bounds() {
    for (status, header, seconds) in [
        (429, Some("7"), 7),
        (503, Some("2"), 2),
        (429, None, 1),
        (429, Some("soon"), 1),
        (429, Some("9999"), 60),
        (404, None, 0),
    ] {
        assert_eq!(retry_after(StatusCode::from_u16(status).unwrap(), header).as_secs(), seconds, "{header:?}");
    }
}
