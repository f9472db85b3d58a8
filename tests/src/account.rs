//! Runs commands as an ordinary user. Switching the user requires root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use cairn_client_protocol::key::KEY_VARIABLE;
use cairn_client_protocol::key::local::APPLICATION_FILE;

use crate::confined::wrapped;
use crate::{Cluster, Run, bins, run, skipped};

/// A user of this machine, and its primary group.
#[derive(Clone, Copy, Debug)]
pub struct Account {
    user: u32,
    group: u32,
}

impl Account {
    /// Returns the account `name`. Without root or without that account, reports the test as skipped.
    pub fn named(name: &str) -> Option<Self> {
        let id = |flag| Run::of(Command::new("id").args([flag, name])).text().trim().parse().ok();
        let account = id("-u").zip(id("-g")).map(|(user, group)| Self { user, group });
        let usable = account.filter(|account| {
            account.command(&Command::new("true")).output().is_ok_and(|output| output.status.success())
        });
        if usable.is_none() {
            skipped(format_args!("cannot become the user {name} (needs root and util-linux)"));
        }
        usable
    }

    /// Returns a command that runs `command` as this user.
    pub fn command(self, command: &Command) -> Command {
        let user = format!("--reuid={}", self.user);
        let group = format!("--regid={}", self.group);
        let mut outer = wrapped(&["setpriv", &user, &group, "--clear-groups"], command);
        outer.current_dir("/");
        outer
    }

    /// Lets this user enter the cluster's directory, and gives it `path` in there with all its contents.
    pub fn admit(self, cluster: &Cluster, path: &Path) {
        for folder in [cluster.dir(), &cluster.scratch()] {
            fs::set_permissions(folder, Permissions::from_mode(0o755)).expect("the mode can be changed");
        }
        self.give(path);
    }

    /// Makes this user the owner of `path` and all its contents.
    pub fn give(self, path: &Path) {
        Run::of(Command::new("chown").arg("-R").arg(format!("{}:{}", self.user, self.group)).arg(path)).expect(0);
    }

    /// Returns a `cairn` command for `node` that runs as this user. It has what the node's group has on an installed
    /// machine: the program, the application key and the spool. The key is put into `home`.
    pub fn cairn(self, cluster: &Cluster, node: &str, home: &Path) -> Command {
        let node = cluster.node(node);
        let command = self.cairn_at(cluster.dir(), &node.dir, &node.endpoint, home);
        self.admit(cluster, &home.join(APPLICATION_FILE));
        command
    }

    /// Like [`Account::cairn`], for the node with the data directory `dir`. The program is put into `root`.
    pub fn cairn_at(self, root: &Path, dir: &Path, endpoints: &str, home: &Path) -> Command {
        let spool = dir.join("spool");
        chown(&spool, None, Some(self.group)).expect("the spool's group can be changed");
        for (folder, mode) in [(dir, 0o755), (&spool, 0o770)] {
            fs::set_permissions(folder, Permissions::from_mode(mode)).expect("the mode can be changed");
        }
        let key = home.join(APPLICATION_FILE);
        fs::copy(dir.join(APPLICATION_FILE), &key).expect("the key can be copied");
        self.give(&key);
        // The build directory may be closed to other users. A child writes the copy: a descriptor of this process
        // could leak into another test's fork, and the program would then fail with ETXTBSY.
        let program = root.join("cairn");
        if !program.exists() && fs::hard_link(bins::cairn(), &program).is_err() {
            Run::of(Command::new("install").arg(bins::cairn()).arg(&program)).expect(0);
        }
        self.command(run::cairn_by(&program, endpoints, [""; 0]).env(KEY_VARIABLE, key))
    }
}
