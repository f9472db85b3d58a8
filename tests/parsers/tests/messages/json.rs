//! Pins the introduction, and the requests and replies of the JSON service. Each line of `json.txt` has a name and a
//! document. A later release must read the document, and write it again with all its fields. It may add fields.

use std::collections::BTreeMap;

use cairn_client_protocol::api::call::Call;
use cairn_client_protocol::api::file::{Load, LoadDetails, Save, SaveDetails};
use cairn_client_protocol::api::upgrade::Admitted;
use cairn_client_protocol::api::{self, Error, Joined, LoadRequest, SaveRequest};
use cairn_client_protocol::introduction::Introduction;
use cairn_client_protocol::with_calls;
use cairn_store::access::PublicKey;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{RELEASES, read, sample, write_on_request};

const FILE: &str = "json.txt";

/// The type of a document.
struct Document {
    samples: fn() -> Vec<Value>,
    /// Reads a document and writes it again.
    again: fn(Value) -> serde_json::Result<Value>,
}

impl Document {
    fn of<T: Serialize + DeserializeOwned>() -> Self {
        Self { samples: samples::<T>, again: |value| serde_json::to_value(serde_json::from_value::<T>(value)?) }
    }
}

fn samples<T: Serialize + DeserializeOwned>() -> Vec<Value> {
    sample::samples::<T>().iter().map(|sample| json!(sample)).collect()
}

/// Returns samples of a struct that has `fields` and a flattened `T`. The sampler cannot generate such a struct.
fn flattened<T: Serialize + DeserializeOwned>(fields: &Value) -> Vec<Value> {
    let mut samples = samples::<T>();
    for sample in &mut samples {
        sample.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    }
    samples
}

macro_rules! calls {
    ($($($request:ident)::+ => $name:literal -> $reply:ty, $is_mutating:expr;)*) => {
        [$(
            (format!("{}:request", $name), Document::of::<api::$($request)::+>()),
            (format!("{}:reply", $name), Document::of::<<api::$($request)::+ as Call>::Reply>()),
        )*]
    };
}

/// Returns the types of all documents, by name.
fn documents() -> BTreeMap<String, Document> {
    let mut documents = BTreeMap::from(with_calls!(calls));
    let save =
        || flattened::<SaveDetails>(&json!({ "save": samples::<SaveRequest>()[0], "process": Uuid::from_u128(1) }));
    let load = || flattened::<LoadDetails>(&json!({ "load": samples::<LoadRequest>()[0] }));
    let admitted = || flattened::<Joined>(&json!({ "cluster_key": PublicKey([1; 32]), "revision": 2 }));
    let global = || flattened::<api::GlobalStatus>(&json!({ "unarchived_for": { "secs": 1, "nanos": 2 } }));
    documents.extend([
        ("show_global:reply".into(), Document { samples: global, ..Document::of::<api::GlobalOverview>() }),
        ("save:request".into(), Document { samples: save, ..Document::of::<Save>() }),
        ("load:request".into(), Document { samples: load, ..Document::of::<Load>() }),
        ("join:reply".into(), Document { samples: admitted, ..Document::of::<Admitted>() }),
        ("introduction".into(), Document::of::<Introduction>()),
        ("error".into(), Document::of::<Error>()),
    ]);
    documents
}

/// Returns whether `new` equals `old`, apart from added fields.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| extends(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

/// JSON cannot express every type: a map whose keys are tuples, for example, fails only when it has an entry.
#[test]
fn every_document_survives_a_round_trip() {
    for (name, document) in documents() {
        for sample in (document.samples)() {
            assert_eq!((document.again)(sample.clone()).unwrap(), sample, "{name}");
        }
    }
}

#[test]
fn released_documents_are_read_and_keep_their_fields() {
    let documents = documents();
    write_on_request(FILE, || {
        let lines = documents.iter().flat_map(|(name, document)| {
            (document.samples)().into_iter().map(move |sample| format!("{name} {sample}\n"))
        });
        lines.collect()
    });
    // Release 0.1.0 has no JSON messages.
    for release in &RELEASES[1..] {
        for line in read(release, FILE).lines() {
            let (name, text) = line.split_once(' ').unwrap();
            let kept: Value = serde_json::from_str(text).unwrap();
            let document = documents.get(name).unwrap_or_else(|| panic!("{release} had the message {name}"));
            let written = (document.again)(kept.clone()).unwrap_or_else(|error| panic!("{error}: {line}"));
            assert!(extends(&written, &kept), "{release} wrote {line}, and this build writes {written}");
        }
    }
}
