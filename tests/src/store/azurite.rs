//! Azurite, Microsoft's emulator of Azure Blob Storage, on loopback.

use std::net::{Ipv4Addr, TcpStream};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::peer::Peer;
use crate::wait::until;
use crate::{Run, ports};

const ACCOUNT: &str = "tests";
/// The dummy key "not a secret", in Base64.
const KEY: &str = "bm90IGEgc2VjcmV0";

/// Creates the container `cairn`, with a request that is signed as Azure's scheme "Shared Key" requires.
const CREATE_CONTAINER: &str = r#"
import base64, email.utils, hmac, http.client, sys
port, account, key = sys.argv[1:]
headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
lines = ["PUT", *[""] * 11, *map(":".join, headers.items()), f"/{account}/{account}/cairn", "restype:container"]
signature = base64.b64encode(hmac.digest(base64.b64decode(key), "\n".join(lines).encode(), "sha256")).decode()
headers["Authorization"] = f"SharedKey {account}:{signature}"
server = http.client.HTTPConnection("127.0.0.1", int(port))
server.request("PUT", f"/{account}/cairn?restype=container", headers=headers)
assert server.getresponse().status == 201
"#;

/// A server with one container. Dropping it kills the process and removes its files.
pub struct Azurite {
    port: u16,
    _server: Peer,
    _dir: TempDir,
}

impl Azurite {
    /// Starts the server, or reports the test as skipped.
    pub fn start() -> Option<Self> {
        let mut command = Peer::command("azurite-blob")?;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let port = ports::reserve(1).start;
        command.args(["--blobHost", "127.0.0.1", "--blobPort", &port.to_string()]);
        command.args(["--disableTelemetry", "--skipApiVersionCheck", "--silent"]).current_dir(dir.path());
        let server = Peer::start(command.env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{KEY}")).stdout(Stdio::null()));
        until("Azurite listens", || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok());
        Run::of(Command::new("python3").args(["-c", CREATE_CONTAINER, &port.to_string(), ACCOUNT, KEY])).expect(0);
        Some(Self { port, _server: server, _dir: dir })
    }

    /// Returns the URL of the container.
    pub fn url(&self) -> String {
        format!("az://cairn/prod?endpoint=http://127.0.0.1:{}/{ACCOUNT}&allow_http=true", self.port)
    }

    /// Returns environment variables with valid credentials.
    pub fn env(&self) -> Vec<(String, String)> {
        vec![("AZURE_STORAGE_ACCOUNT_NAME".into(), ACCOUNT.into()), ("AZURE_STORAGE_ACCOUNT_KEY".into(), KEY.into())]
    }
}
