//! Prometheus. Each record is a sample of one series, sent through the remote-write protocol.

use std::fs;
use std::process::Command;

use cairn_tests::http;
use serde_json::Value;

use super::scripts::PROMETHEUS_FSYNC;
use super::{Client, Machine, Program, are_installed};

/// Time of the series' start, in seconds since 1970. Record `n` has the value `n`, and is `n` ms later.
const START_SECONDS: u64 = 1_700_000_000;

pub(super) struct Prometheus;

impl Program for Prometheus {
    fn is_installed(&self) -> bool {
        are_installed(&["prometheus"])
    }

    fn command(&self, machine: &Machine) -> Command {
        let configuration = machine.home.join("prometheus.yml");
        fs::write(&configuration, "").unwrap();
        let mut prometheus = Command::new("prometheus");
        prometheus.arg("--config.file").arg(configuration).arg("--storage.tsdb.path").arg(machine.state());
        prometheus.args(["--web.listen-address", &machine.address(), "--web.enable-remote-write-receiver"]);
        let Some(beside) = fsync_server(machine) else { return prometheus };
        let mut server = PROMETHEUS_FSYNC.command(&beside);
        server.arg("--").arg(prometheus.get_program()).args(prometheus.get_args());
        server
    }

    fn connect(&self, machine: &Machine) -> Client {
        let address = machine.address();
        let mut fsync = fsync_server(machine).map(|beside| PROMETHEUS_FSYNC.connect(&beside));
        Box::new(move |number| {
            let (status, _) = http::post(&address, "/api/v1/write", &write_request(number)).ok()?;
            (status == 204).then_some(())?;
            fsync.as_mut().map_or(Some(()), |fsync| fsync(number))
        })
    }

    fn check(&self, machine: &Machine) -> Option<u64> {
        let get = |path: &str| http::get(&machine.address(), path).ok().filter(|(status, _)| *status == 200);
        get("/-/ready")?;
        let (_, metrics) = get("/metrics").unwrap();
        assert!(metrics.contains("\nprometheus_tsdb_mmap_chunk_corruptions_total 0\n"), "{metrics}");
        let (_, body) = get(&format!("/api/v1/query?query=record[2h]&time={}", START_SECONDS + 3600)).unwrap();
        let found: Value = serde_json::from_str(&body).unwrap();
        let samples = found["data"]["result"][0]["values"].as_array().cloned().unwrap_or_default();
        let records = samples.len() as u64;
        let values = samples.iter().map(|sample| sample[1].as_str().unwrap().parse::<u64>().unwrap());
        assert!(values.eq(1..=records), "{body}");
        Some(records)
    }
}

/// Returns where [`PROMETHEUS_FSYNC`] runs, if it is needed.
fn fsync_server(machine: &Machine) -> Option<Machine> {
    machine.must_fsync.then(|| Machine { port: machine.port + 1, ..machine.clone() })
}

/// Returns a `WriteRequest` with one sample, in Protocol Buffers, as a Snappy block of one literal.
fn write_request(number: u64) -> Vec<u8> {
    let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
    let label = [field(1, b"__name__"), field(2, b"record")].concat();
    let time = varint(START_SECONDS * 1000 + number);
    let sample = [&[1 << 3 | 1][..], &(number as f64).to_le_bytes(), &[2 << 3], &time].concat();
    let request = field(1, &[field(1, &label), field(2, &sample)].concat());
    let length = request.len() as u8;
    [vec![length, (length - 1) << 2], request].concat()
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
