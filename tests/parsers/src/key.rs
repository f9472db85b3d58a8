//! Fuzz target for key files and tokens.

use cairn_client_protocol::key::{Key, Secret};
use cairn_store::access::PublicKey;

use crate::named;

/// Parses `bytes` as a key file, both unchanged and followed by the encoded part of a key, whose checksum a fuzzer
/// cannot guess.
pub fn run(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    parse(&text);
    let line = sample().to_line();
    let (_, encoded) = line.rsplit_once(':').unwrap();
    parse(&format!("{text}:{encoded}"));
}

fn parse(text: &str) {
    let Ok(key) = Key::parse(text) else { return };
    for written in [key.to_line(), key.to_token()] {
        assert_eq!(Key::parse(&written).as_ref(), Ok(&key), "the key changed in a round trip");
    }
}

fn sample() -> Key {
    let endpoints = ["10.0.0.1:7420", "[::1]:7420", "h3.example:7420"].map(str::to_owned).into();
    Key { secret: Secret([1; 32]), cluster: PublicKey([2; 32]), endpoints }
}

/// Returns a key file, a token, and files that were edited or damaged.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let line = sample().to_line();
    let seeds = [
        ("file", format!("{line}\n")),
        ("token", sample().to_token()),
        ("no-endpoints", Key { endpoints: Vec::new(), ..sample() }.to_line()),
        ("edited", format!("\u{feff}# web\r\n\r\n  {line}  \r\n")),
        ("two-lines", format!("{line}\n{line}\n")),
        ("appended", format!("{line}{line}")),
        ("truncated", line[..line.len() - 1].to_owned()),
        ("endpoints", "cairn-key:h1:7420,,h2:7420".to_owned()),
    ];
    named(seeds.map(|(name, text)| (name, text.into_bytes())))
}
