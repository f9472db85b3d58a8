//! etcd with one member. Each record is a key.

use std::process::Command;

use cairn_tests::{Run, http};
use serde_json::{Value, json};

use super::{Client, Machine, Program, are_installed};

pub(super) struct Etcd;

impl Program for Etcd {
    fn is_installed(&self) -> bool {
        are_installed(&["etcd", "etcdctl"])
    }

    fn command(&self, machine: &Machine) -> Command {
        let clients = format!("http://{}", machine.address());
        let peers = format!("http://127.0.0.1:{}", machine.port + 1);
        let mut etcd = Command::new("etcd");
        etcd.arg("--data-dir").arg(machine.state());
        etcd.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        etcd.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        etcd.args(["--initial-cluster", &format!("default={peers}")]);
        etcd
    }

    fn connect(&self, machine: &Machine) -> Client {
        let address = machine.address();
        Box::new(move |number| {
            // `etcdctl` would keep dialling an etcd that has exited.
            let body = json!({"key": encoded(&key(number)), "value": encoded(&number.to_string())});
            let (status, _) = http::post(&address, "/v3/kv/put", body.to_string().as_bytes()).ok()?;
            (status == 200).then_some(())
        })
    }

    fn check(&self, machine: &Machine) -> Option<u64> {
        let etcdctl = |words: &[&str]| {
            let mut etcdctl = Command::new("etcdctl");
            etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &machine.address(), "--command-timeout", "90s"]);
            Run::of(etcdctl.args(["--dial-timeout", "90s"]).args(words).current_dir(&machine.home))
        };
        http::get(&machine.address(), "/health").ok().filter(|(status, _)| *status == 200)?;
        // `snapshot status` checks the B+ tree of the database.
        etcdctl(&["snapshot", "save", "checked.db"]).expect(0);
        etcdctl(&["snapshot", "status", "checked.db"]).expect(0);
        let found = etcdctl(&["get", "--prefix", "record/", "--write-out", "json"]).expect(0).json();
        let records = found["count"].as_u64().unwrap_or(0);
        let keys = found["kvs"].as_array().into_iter().flatten().map(|pair| pair["key"].clone());
        assert!(keys.eq((1..=records).map(|number| Value::from(encoded(&key(number))))), "{found}");
        assert_eq!(found["header"]["revision"], records + 1);
        Some(records)
    }
}

fn key(number: u64) -> String {
    format!("record/{number:010}")
}

fn encoded(text: &str) -> String {
    base64_simd::STANDARD.encode_to_string(text)
}
