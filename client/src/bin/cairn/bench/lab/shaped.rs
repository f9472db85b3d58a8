//! `cairn bench shaped`: a save over a private, rate-limited link.
//!
//! The process re-executes itself in a new network namespace that has only a rate-limited loopback interface. The
//! nodes, the limit and rsync all run in that namespace. The kernel removes it when the last of them exits, however
//! the benchmark ends.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::bench::args::ShapedArgs;
use crate::bench::results::Sheet;
use crate::bench::scratch::Ground;
use crate::bench::site::Site;
use crate::bench::status_line::Stage;
use crate::bench::transfer;
use crate::daemon::on_path;
use crate::report::Report;

/// Environment variable that holds the id of the original network namespace after the re-execution.
const APART: &str = "CAIRN_BENCH_APART";
/// Burst size of the link in bytes: a few loopback packets of up to 64 KiB each.
const BURST_BYTES: u32 = 256 << 10;
/// How long a packet may be queued before it is dropped, as in a switch. The syntax is that of `tc`.
const QUEUE: &str = "50ms";

/// Re-executes this program in a new network namespace. In that namespace, limits the link to `--rate` and returns.
pub(in crate::bench) fn enter(args: &ShapedArgs) -> Result<(), Report> {
    let [unshare, ip, tc] = [("unshare", "util-linux"), ("ip", "iproute2"), ("tc", "iproute2")].map(tool);
    let (unshare, ip, tc) = (unshare?, ip?, tc?);
    let here = std::fs::read_link("/proc/self/ns/net").unwrap_or_default();
    if std::env::var_os(APART).is_some_and(|outside| outside != here.as_os_str()) {
        let rate = format!("{}bps", args.rate);
        let burst = BURST_BYTES.to_string();
        run_checked(Command::new(ip.as_os_str()).args(["link", "set", "lo", "up"]))?;
        let link = ["qdisc", "add", "dev", "lo", "root", "tbf", "rate", &rate, "burst", &burst, "latency", QUEUE];
        return run_checked(Command::new(tc.as_os_str()).args(link));
    }
    let apart = || {
        let mut command = Command::new(unshare.as_os_str());
        command.arg("--net");
        if !rustix::process::geteuid().is_root() {
            command.args(["--map-current-user", "--keep-caps"]);
        }
        command
    };
    run_checked(apart().arg("true"))?;
    let own =
        std::env::current_exe().map_err(|error| Report::internal(format!("cannot find this executable: {error}")))?;
    // Use `exec`, so that signals and the exit code need no forwarding.
    let error = apart().arg("--").arg(own).args(std::env::args_os().skip(1)).env(APART, here).exec();
    Err(Report::internal(format!("cannot start {}: {error}", unshare.display())))
}

/// Runs the benchmark inside the namespace.
pub(in crate::bench) async fn run(
    args: &ShapedArgs,
    site: &Site,
    ground: &Ground,
    rsync: Option<&Path>,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let sheet = transfer::save(&args.save, site, ground, rsync, stage).await?;
    Ok(sheet.within("shaped", ("rate_bytes_per_second", args.rate.into())))
}

/// Finds a program on `PATH` or in `/usr/sbin`, which is often only on root's `PATH`.
fn tool((name, package): (&str, &str)) -> Result<Box<Path>, Report> {
    let of_root = || Some(Path::new("/usr/sbin").join(name)).filter(|file| file.is_file()).map(Into::into);
    on_path(name).or_else(of_root).ok_or_else(|| {
        let hint = format!("install it (Debian: apt-get install {package})");
        Report {
            hint: Some(hint),
            ..Report::internal(format!("cannot find {name}, which is needed to limit the link rate"))
        }
    })
}

fn run_checked(command: &mut Command) -> Result<(), Report> {
    let name = command.get_program().to_string_lossy().into_owned();
    let failed = |why: &str| {
        let hint = "run as root, on a kernel with tc's tbf; in a container, allow network namespaces";
        Report {
            hint: Some(hint.into()),
            ..Report::internal(format!("cannot set up the rate-limited link: {name}: {why}"))
        }
    };
    let done = command.output().map_err(|error| failed(&error.to_string()))?;
    if done.status.success() { Ok(()) } else { Err(failed(String::from_utf8_lossy(&done.stderr).trim())) }
}
