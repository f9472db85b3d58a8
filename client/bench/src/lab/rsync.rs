//! The peer for large files: concurrent runs of `rsync --fsync` to a private daemon.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command as Program;
use std::time::{Duration, Instant};

use cairn_client_terminal::programs::on_path;
use cairn_client_terminal::report::Report;
use futures::future::try_join_all;
use tokio::process::Command;
use tokio::time::sleep;

use crate::cpu;
use crate::program::{Running, free_ports, tied};
use crate::scratch::{Ground, failed, random_secret, write_private};

/// User name for the daemon's authentication.
const USER: &str = "bench";
/// Time-out for the daemon to start listening.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Time-out for the daemon's children to exit after a push.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Finds an `rsync` that supports `--fsync`. The error explains how to install one.
pub(crate) fn find() -> Result<Box<Path>, Report> {
    let found = on_path("rsync").ok_or_else(|| absent("cannot find rsync on PATH"))?;
    let help = Program::new(found.as_os_str()).arg("--help").output().ok();
    let able = help.is_some_and(|help| String::from_utf8_lossy(&help.stdout).contains("--fsync"));
    if able { Ok(found) } else { Err(absent("this rsync does not support --fsync: 3.2.4 or newer is required")) }
}

fn absent(message: &str) -> Report {
    let hint = "install it (Debian: apt-get install rsync), or pass --without-peers";
    Report { hint: Some(hint.into()), ..Report::internal(message) }
}

/// An rsync daemon with modules to push to. It is stopped on drop.
pub(crate) struct Rsync {
    program: Box<Path>,
    port: u16,
    password: String,
    modules: Vec<PathBuf>,
    daemon: Running,
}

impl Rsync {
    /// Starts a daemon with `modules` modules in the scratch directory.
    pub(crate) async fn start(program: &Path, ground: &Ground, modules: u8) -> Result<Self, Report> {
        let modules: Vec<PathBuf> =
            (0..modules).map(|nth| ground.folder(&format!("rsync-{nth}"))).collect::<Result<_, _>>()?;
        let config = ground.dir().join("rsyncd.conf");
        // If started as root, rsync would drop its privileges and lose write access to the directory.
        let user = if rustix::process::geteuid().is_root() { "uid = 0\ngid = 0\n" } else { "" };
        // Require a password, because every local user can reach the port.
        let (password, secrets) = (random_secret()?, ground.dir().join("rsyncd.secrets"));
        write_private(&secrets, &format!("{USER}:{password}\n")).map_err(failed("write", &secrets))?;
        let access = format!("auth users = {USER}\nsecrets file = {}\n", secrets.display());
        let mut text = format!("{user}{access}use chroot = no\nreverse lookup = no\nsocket options = TCP_NODELAY\n");
        for (nth, module) in modules.iter().enumerate() {
            text.push_str(&format!("[m{nth}]\npath = {}\nread only = no\n", module.display()));
        }
        fs::write(&config, text).map_err(failed("write", &config))?;
        let [port] = free_ports()?;
        let mut daemon = tied(program);
        daemon.args(["--daemon", "--no-detach", "--address=127.0.0.1", &format!("--port={port}")]);
        daemon.arg(format!("--config={}", config.display())).arg("--log-file=/dev/null");
        let mut daemon = Running::spawn(&mut daemon)?;
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            if daemon.has_ended() || Instant::now() >= deadline {
                return Err(Report::internal(format!("the rsync daemon is not listening on port {port}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(Self { program: program.into(), port, password, modules, daemon })
    }

    /// Returns the daemon's process id.
    pub(crate) fn pid(&self) -> u32 {
        self.daemon.pid()
    }

    /// Copies `file` into all modules without rsync. The next push updates these copies with the delta algorithm.
    pub(crate) async fn seed(&self, ground: &Ground, file: &Path) -> Result<(), Report> {
        for module in &self.modules {
            let (from, to) = (file.to_owned(), module.join(file.file_name().unwrap_or_default()));
            ground.blocking(move |_| fs::copy(from, to)).await?;
        }
        Ok(())
    }

    /// Pushes `file` to all modules concurrently, and returns when every copy is on disk.
    pub(crate) async fn push(&self, file: &Path) -> Result<(), Report> {
        try_join_all((0..self.modules.len()).map(|nth| self.push_to(nth, file))).await.map(drop)
    }

    /// Waits until the daemon has reaped the children that served the pushes. Only then is their CPU time added to
    /// its own.
    pub(crate) async fn settled(&self) {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while cpu::has_children(self.pid()) == Some(true) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn push_to(&self, nth: usize, file: &Path) -> Result<(), Report> {
        let mut rsync = Command::new(self.program.as_os_str());
        // Without `--ignore-times`, rsync would skip a file that changed within the second in which it was seeded.
        rsync.args(["--fsync", "--ignore-times", "--sockopts=TCP_NODELAY"]).arg(file);
        rsync.arg(format!("rsync://{USER}@127.0.0.1:{}/m{nth}/", self.port)).env("RSYNC_PASSWORD", &self.password);
        rsync.kill_on_drop(true);
        let done = rsync.output().await.map_err(|error| Report::internal(format!("cannot start rsync: {error}")))?;
        if done.status.success() {
            return Ok(());
        }
        Err(Report::internal(format!("rsync failed: {}", String::from_utf8_lossy(&done.stderr).trim())))
    }

    /// Deletes the pushed copies of `file`.
    pub(crate) fn clear(&self, file: &Path) -> Result<(), Report> {
        for module in &self.modules {
            let pushed = module.join(file.file_name().unwrap_or_default());
            fs::remove_file(&pushed).map_err(failed("remove", &pushed))?;
        }
        Ok(())
    }
}
