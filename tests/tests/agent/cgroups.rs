//! `--cgroup`: a process that is not the command's descendant is paused and fenced with it.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

use cairn_tests::agent::{Agent, words};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, skipped};
use rustix::process::{Signal, kill_process};

/// Enters the cgroup, and then writes a rising count to two open files in turn, until they are removed.
const WRITER: &str = r#"
    echo $$ > "$0/cgroup.procs" || exit
    exec 3<> first 4<> second
    while [ -e first ]; do n=$((n + 1)); echo $n 1<> first; echo $n 1<> second; done
"#;

fn may_create_cgroups() -> bool {
    let may_write =
        |dir| rustix::fs::access(format!("/sys/fs/cgroup/{dir}/cgroup.procs"), rustix::fs::Access::WRITE_OK).is_ok();
    rustix::process::geteuid().is_root() && ["", "freezer"].into_iter().any(may_write)
}

#[test]
fn process_of_another_parent_is_cut_and_dies_with_the_agent_or_the_guard() {
    if !may_create_cgroups() {
        return skipped("cannot create cgroups");
    }
    let cluster = Cluster::start(1, 0);
    for victim in ["agent", "guard"] {
        let state = cluster.scratch().join(format!("{victim}/"));
        let flags = ["--cgroup", "--capture", "pause", "--every", "200ms", "--lease", "5m", "--restarts", "0"];
        let script = r#"echo "slice $CAIRN_CGROUP $CAIRN_GATE"; exec sleep 1d"#;
        let agent = Agent::start(cluster.command("n1", words(victim, &state, &flags, script)));
        let line = agent.until_output("slice ");
        let (cgroup, gate) = line.split_once(' ').unwrap();
        let mut writer = Command::new("sh").args(["-c", WRITER, cgroup]).current_dir(&state).spawn().unwrap();

        let out = cluster.scratch().join(format!("{victim}-loaded"));
        let (first, second) = until("a cut has both files", || {
            cluster.cairn("n1", ["load", victim, "--force", "--out", out.to_str().unwrap()]);
            let count = |file| fs::read_to_string(out.join(file)).ok()?.trim().parse::<u64>().ok();
            count("first").zip(count("second"))
        });
        assert!((second..=second + 1).contains(&first), "{first}, {second}");

        assert!(Path::new(gate).exists());
        kill_process(if victim == "agent" { agent.pid() } else { agent.guard() }, Signal::KILL).unwrap();
        assert_eq!(until("the writer dies", || writer.try_wait().unwrap()).signal(), Some(9));
        assert!(!Path::new(gate).exists());
        until("the cgroup is empty", || fs::remove_dir(cgroup).ok());
    }
}
