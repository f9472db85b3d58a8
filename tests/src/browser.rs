//! A page in Chromium, controlled through its DevTools protocol on a pipe.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::peer::Peer;
use crate::wait::{WAIT_TIMEOUT, within};

/// Chromium reads commands from descriptor 3, and replies on 4. It can resolve no name, so it stays on loopback.
const START: &str = r#"HOME=$0 TMPDIR=$0 exec chromium --headless --no-sandbox --disable-gpu --no-first-run \
    --disable-background-networking --disable-component-update --disable-crash-reporter --no-proxy-server \
    --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' \
    --user-data-dir="$0" --remote-debugging-pipe 3<&0 4>&1 < /dev/null > /dev/null"#;

/// A browser with one open page.
pub struct Browser {
    commands: ChildStdin,
    replies: Receiver<Value>,
    session: Value,
    sent: u64,
    _process: Peer,
    _profile: TempDir,
}

impl Browser {
    /// Opens `url`, or reports that the test is skipped because Chromium is not installed.
    pub fn open(url: &str) -> Option<Self> {
        Peer::command("chromium")?;
        let profile = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new("sh");
        command.args(["-c", START]).arg(profile.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Peer::start(&mut command);
        let (commands, output) = process.0.stdin.take().zip(process.0.stdout.take()).expect("pipes");
        let (send, replies) = channel();
        std::thread::spawn(move || {
            let messages = BufReader::new(output).split(0).map_while(Result::ok);
            messages.filter_map(|message| serde_json::from_slice(&message).ok()).try_for_each(|one| send.send(one))
        });
        let mut browser =
            Self { commands, replies, session: Value::Null, sent: 0, _process: process, _profile: profile };
        let target = browser.call("Target.createTarget", &json!({ "url": url }))["targetId"].take();
        browser.session =
            browser.call("Target.attachToTarget", &json!({ "targetId": target, "flatten": true }))["sessionId"]
                .take();
        Some(browser)
    }

    /// Returns the value of a JavaScript expression in the page, or null if it throws.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        self.call("Runtime.evaluate", &json!({ "expression": expression, "returnByValue": true }))["result"]["value"]
            .take()
    }

    /// Waits until the element with this id shows `part`, and returns its text.
    #[track_caller]
    pub fn until_shown(&mut self, id: &str, part: &str) -> String {
        let expression = format!("document.getElementById({id:?}).innerText");
        let shown = within(WAIT_TIMEOUT, &format!("#{id} shows {part:?}"), || {
            Ok(self.evaluate(&expression).as_str().filter(|text| text.contains(part)).map(str::to_owned))
        });
        shown.unwrap_or_else(|error| panic!("{error}; the page shows {}", self.evaluate("document.body.innerText")))
    }

    /// Sends a command to the page, and returns its result.
    pub fn call(&mut self, method: &str, params: &Value) -> Value {
        self.sent += 1;
        let mut command = json!({ "id": self.sent, "method": method, "params": params });
        if !self.session.is_null() {
            command["sessionId"] = self.session.clone();
        }
        self.commands.write_all(format!("{command}\0").as_bytes()).expect("Chromium is running");
        loop {
            let mut reply = self.replies.recv_timeout(WAIT_TIMEOUT).expect("Chromium replies");
            if reply["id"] == self.sent {
                return reply["result"].take();
            }
        }
    }
}
