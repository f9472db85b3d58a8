//! Small Python servers that know nothing of Cairn. Each defines `recover` and `add`, and `serve.py` calls them.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;

use super::{Client, Machine, Program, are_installed};

pub(super) const SQLITE: Script = Script(include_str!("sqlite.py"));
pub(super) const MEMORY_MAP: Script = Script(include_str!("memory_map.py"));
pub(super) const APPENDED_LOG: Script = Script(include_str!("appended_log.py"));
pub(super) const PROMETHEUS_FSYNC: Script = Script(include_str!("prometheus_fsync.py"));

pub(super) struct Script(&'static str);

impl Program for Script {
    fn is_installed(&self) -> bool {
        are_installed(&["python3"])
    }

    fn command(&self, machine: &Machine) -> Command {
        let mut python = Command::new("python3");
        python.args(["-c", &[self.0, include_str!("serve.py")].concat()]);
        python.arg(machine.state()).args([&machine.host, &machine.port.to_string()]);
        python.args(machine.must_fsync.then_some("fsync"));
        python
    }

    fn connect(&self, machine: &Machine) -> Client {
        let mut stream = TcpStream::connect(machine.address()).unwrap();
        let mut replies = BufReader::new(stream.try_clone().unwrap()).lines().skip(1);
        Box::new(move |number| {
            stream.write_all(format!("{number}\n").as_bytes()).ok()?;
            (replies.next()?.ok()? == "added").then_some(())
        })
    }

    fn check(&self, machine: &Machine) -> Option<u64> {
        let greeting = BufReader::new(TcpStream::connect(machine.address()).ok()?).lines().next()?.ok()?;
        Some(greeting.parse().unwrap_or_else(|_| panic!("the state is corrupt: {greeting}")))
    }
}
