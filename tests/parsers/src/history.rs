//! Fuzz target for the objects of a history, their names, and its key file.

use cairn_node_history::format::envelope::open_small;
use cairn_node_history::format::head::Head;
use cairn_node_history::format::preface::Preface;
use cairn_node_history::format::secrets::{Secret, Secrets};
use cairn_node_history::format::step::Step;

/// The objects of the pinned history, one on each line: the key, and the bytes in hexadecimal.
const PINNED: &str = include_str!("../../../node/history/fixtures/format-1.txt");

/// Passes the input to each parser. The contents are parsed without an envelope, which the fuzzer could not forge.
pub fn run(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    assert!(text.parse::<Secrets>().is_err() || text.contains('#') || Secrets::is_meant(&text));
    assert!(Step::parse(&text, 0).is_none_or(|step| step.from < step.to && step.to_string() == text));
    for secrets in [secrets(), Secrets::UNENCRYPTED] {
        assert!(open_small(&secrets, "a key that no seed has", bytes).is_err());
    }
    if let Ok(head) = Head::decode(bytes) {
        assert_eq!(Head::decode(&serde_json::to_vec(&head).expect("a head encodes")), Ok(head));
    }
    if let Ok(preface) = Preface::decode(bytes) {
        assert_eq!(Preface::decode(&preface.encode().expect("a preface encodes")), Ok(preface));
    }
}

fn secrets() -> Secrets {
    Secret([1; 32]).line().parse().expect("a key file")
}

/// Returns a key file, and the name, the bytes and the content of each pinned object.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let mut seeds = vec![("secrets".to_owned(), Secret([1; 32]).line().into())];
    for (nth, (key, hex)) in PINNED.lines().filter_map(|line| line.split_once(' ')).enumerate() {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
        let object = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
        seeds.push((format!("name-{nth}"), key.rsplit('/').next().unwrap_or_default().into()));
        seeds.push((format!("content-{nth}"), open_small(&secrets(), key, &object).expect("an object")));
        seeds.push((format!("object-{nth}"), object));
    }
    seeds
}
