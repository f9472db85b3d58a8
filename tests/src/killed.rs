//! Kills a command at each system call that changes a directory entry.

use std::process::{Command, Stdio};

use crate::skipped;

/// System calls that change directory entries.
const STEPS: &str = "rename,renameat,renameat2,link,linkat,unlink,unlinkat,rmdir";
/// Maximum number of steps of one command.
const STEPS_MAX: u32 = 100;

/// Runs a command repeatedly and kills it at the first of these system calls, then at the second, and so on until it
/// completes. `prepare` runs before and `check` after each run. The argument of `check` is whether the command was
/// killed.
pub fn at_every_step(mut prepare: impl FnMut() -> Command, mut check: impl FnMut(bool)) {
    if !Command::new("strace").args(["-o", "/dev/null", "true"]).status().is_ok_and(|status| status.success()) {
        skipped("strace is missing or not allowed to trace: run apt-get install strace");
        return;
    }
    for step in 1..=STEPS_MAX {
        let command = prepare();
        let mut traced = Command::new("strace");
        traced.args(["-f", "-o", "/dev/null", "-e", &format!("trace={STEPS}")]);
        traced.args(["-e", &format!("inject={STEPS}:signal=KILL:when={step}")]);
        traced.arg(command.get_program()).args(command.get_args()).env_remove("CAIRN_EPOCH");
        traced.envs(command.get_envs().filter_map(|(key, value)| Some((key, value?))));
        let status = traced.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
        let is_killed = !status.expect("strace starts").success();
        check(is_killed);
        if !is_killed {
            assert!(step > 1, "the command changed no directory entry");
            return;
        }
    }
    panic!("the command did not complete within {STEPS_MAX} steps");
}
