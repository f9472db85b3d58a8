//! Redis. Each record is appended to a list and added to a sum, in one transaction.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;

use cairn_tests::Run;

use super::{Client, Machine, Program, are_installed};

/// The `--snapshot` command for [`Redis::InMemory`].
pub(super) const SNAPSHOT: &str =
    r#"mkdir -p "$CAIRN_SNAPSHOT" && redis-cli -h 127.0.0.1 -p "$PORT" --rdb "$CAIRN_SNAPSHOT/dump.rdb""#;

/// Number of records after which a child process rewrites the append-only file.
const REWRITE_EVERY: u64 = 50;

pub(super) enum Redis {
    AppendOnly,
    /// Writes no file, and reads `dump.rdb` when it starts.
    InMemory,
}

impl Program for Redis {
    fn is_installed(&self) -> bool {
        are_installed(&["redis-server", "redis-cli"])
    }

    fn command(&self, machine: &Machine) -> Command {
        let mut redis = Command::new("redis-server");
        redis.arg("--dir").arg(machine.state()).args(["--bind", &machine.host, "--port", &machine.port.to_string()]);
        if machine.must_fsync {
            // The client is in another network namespace.
            redis.args(["--appendfsync", "always", "--protected-mode", "no"]);
        }
        match self {
            Self::AppendOnly => redis.args(["--appendonly", "yes"]),
            Self::InMemory => redis.args(["--save", "", "--repl-diskless-sync-delay", "0"]),
        };
        redis
    }

    fn connect(&self, machine: &Machine) -> Client {
        let mut stream = BufReader::new(TcpStream::connect(machine.address()).unwrap());
        let has_file = matches!(self, Self::AppendOnly);
        let replies_early = has_file && !machine.must_fsync;
        Box::new(move |number| {
            if has_file && number.is_multiple_of(REWRITE_EVERY) {
                request(&mut stream, "BGREWRITEAOF")?;
            }
            let reply = request(&mut stream, &format!("MULTI\nRPUSH records {number}\nINCRBY sum {number}\nEXEC"))?;
            reply.contains(&format!("*2\r\n:{number}\r\n")).then_some(())?;
            // During a slow fsync, Redis replies up to 2 s before it writes. `kill -9` loses such a record too.
            while replies_early && !request(&mut stream, "INFO persistence")?.contains("aof_buffer_length:0\r") {}
            Some(())
        })
    }

    fn check(&self, machine: &Machine) -> Option<u64> {
        let cli = |words: &[&str]| {
            let mut cli = Command::new("redis-cli");
            Run::of(cli.args(["-h", &machine.host, "-p", &machine.port.to_string()]).args(words)).text()
        };
        // Redis verifies its files while it loads them, and exits if they are corrupt.
        cli(&["dbsize"]).trim().parse::<u64>().ok()?;
        let numbers = |text: String| text.split_whitespace().map(|word| word.parse().unwrap()).collect::<Vec<u64>>();
        let records = numbers(cli(&["lrange", "records", "0", "-1"]));
        let count = records.len() as u64;
        assert!(records.iter().copied().eq(1..=count), "{records:?}");
        assert_eq!(numbers(cli(&["get", "sum"])).iter().sum::<u64>(), records.iter().sum::<u64>());
        Some(count)
    }
}

/// Sends inline commands, and returns all their replies.
fn request(stream: &mut BufReader<TcpStream>, commands: &str) -> Option<String> {
    stream.get_mut().write_all(format!("{commands}\nPING\n").as_bytes()).ok()?;
    let mut replies = String::new();
    while !replies.ends_with("+PONG\r\n") {
        stream.read_line(&mut replies).ok().filter(|bytes| *bytes > 0)?;
    }
    Some(replies)
}
