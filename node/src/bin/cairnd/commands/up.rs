//! `cairnd up`: creates or joins a cluster unless the data directory has a node, and then runs the node.
//!
//! The configuration (`settings`) is written after all checks and before the node's identity. A refused command
//! therefore leaves nothing behind, and an interrupted one can be repeated.

mod settings;

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_client_protocol::key;
use cairn_node::cluster::identity::Identity;
use cairn_node::cluster::keyring::Keyring;
use cairn_node::config::{Config, KEYS};

use self::settings::Settings;
use crate::args::UpArgs;
use crate::commands::first_keys::{self, SharedSecret};
use crate::commands::join::{self, Prepared, Target};
use crate::commands::{init, start};
use crate::config_file::{self, FILE_NAME, SYSTEM_FILE};
use crate::data_dir::owner::act_as_owner;
use crate::data_dir::{Folder, identity, role};
use crate::failure::{CONFLICT, Failure, USAGE};
use crate::output::{self, Format};

pub(crate) fn run(args: &UpArgs, format: Format) -> Result<(), Failure> {
    let dir = args.dir.clone().map_or_else(default_dir, Ok)?;
    let target = Target::of(&args.cluster)?;
    let mut settings = Settings::read(&dir, args)?;
    let known = identity(&dir)?;
    if known.is_none() {
        settings.complete(&target.seeds)?;
    } else if !dir.join(FILE_NAME).exists() {
        let message = format!("{} holds a node that `cairnd up` has not set up", dir.display());
        return Err(Failure::new(message)
            .exit(CONFLICT)
            .hint("run `cairnd start --config FILE`, or choose another --dir"));
    }
    let config = settings.config()?;
    // The running node logs the warnings about its configuration.
    let quiet = Config { warnings: Vec::new(), ..config.clone() };
    let what = match known {
        Some(known) => resume(quiet, &settings, &known, &target, format)?,
        None if target.token.is_none() && target.seeds.is_empty() => found(quiet, &settings, format)?,
        None => join(quiet, &settings, &target, format)?,
    };
    if format == Format::Table {
        let [address, ..] = &config.listen.advertised;
        output::line(&format!("node {} at {address} {what}", config.name));
        output::line(&format!("its data and its {FILE_NAME} are in {}", config.dir.display()));
        output::line("to add a machine, run `cairn node invite` in another terminal");
    }
    if target.token.is_some() {
        // Every user can read a command line, and a token may admit further nodes.
        let Err(error) = exec_start(&config, &settings, args.die_with_parent, format);
        output::warn(
            &[format!("the token stays in the list of processes: cannot run `cairnd start`: {error}")],
            format,
        );
    }
    start::run_node(config, &[], args.die_with_parent)
}

/// Replaces this process with `cairnd start`.
fn exec_start(config: &Config, settings: &Settings, parent: Option<u32>, format: Format) -> io::Result<!> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["start", "--config"]).arg(&config.file);
    // A running node prints only errors, which are the same in both JSON formats.
    command.args((format != Format::Table).then_some("--output=json"));
    command.args(parent.map(|pid| format!("--die-with-parent={pid}")));
    // A variable would override the options, now that they are in the file.
    for key in KEYS.iter().filter(|key| settings.changed(key.name).is_some()) {
        command.env_remove(key.variable());
    }
    Err(command.exec())
}

fn default_dir() -> Result<PathBuf, Failure> {
    if config_file::find().is_ok_and(|file| file == Path::new(SYSTEM_FILE)) {
        return Err(Failure::new(format!("{SYSTEM_FILE} already configures this machine's node")).exit(CONFLICT).hint(
            "with a package, run `cairn-setup init` or `cairn-setup join`; otherwise run `cairnd init` or `cairnd join`, \
             and `cairnd start`; for a separate node, pass --dir",
        ));
    }
    config_file::default_dir()
        .ok_or_else(|| Failure::new("this user has no home directory").exit(USAGE).hint("pass --dir"))
}

fn found(mut config: Config, settings: &Settings, format: Format) -> Result<String, Failure> {
    if key::named_file().is_some() {
        return Err(Failure::new(
            "CAIRN_KEY has a key of an existing cluster, but this command would create a new one",
        )
        .exit(USAGE)
        .hint("to join that cluster, pass --seed or --token; to create one, unset CAIRN_KEY"));
    }
    // The file may be readable only by root.
    let shared = SharedSecret::read(&config)?;
    output::warn(act_as_owner(&config.dir)?.as_slice(), format);
    first_keys::check_exposure(&mut config)?;
    output::warn(&config.warnings, format);
    init::check_free(&config)?;
    settings.write()?;
    Ok(format!("is the first member of the new cluster {}", init::found(&config, shared)?.cluster))
}

fn join(mut config: Config, settings: &Settings, target: &Target, format: Format) -> Result<String, Failure> {
    let (runtime, cluster, seeds) = target.connect(&mut config, format)?;
    runtime.block_on(target.check_newcomer(&config, &seeds))?;
    settings.write()?;
    runtime.block_on(join::join(&config, Prepared::make(&config.dir)?, &seeds))?;
    Ok(format!("has joined cluster {cluster}"))
}

/// Records the changed options of an existing node. The seeds are not contacted: after a power cut, they are down too.
fn resume(
    mut config: Config,
    settings: &Settings,
    known: &Identity,
    target: &Target,
    format: Format,
) -> Result<String, Failure> {
    output::warn(act_as_owner(&config.dir)?.as_slice(), format);
    // The lock keeps a second `cairnd up` from changing the configuration of a running node.
    let (folder, _) = Folder::open(&config.dir, &config.file)?;
    let ring = Keyring::read(&folder.disk)?;
    let is_known = |key| ring.as_ref().is_some_and(|ring| ring.pin == Some(key) || ring.holds(key));
    if target.token.as_ref().map_or(!target.seeds.is_empty(), |token| !is_known(token.cluster)) {
        let holds = format!("{} already holds a node of cluster {}", config.dir.display(), known.cluster);
        // Any other node may be repeating its first command, from before the cluster's key was replaced.
        if known.founder {
            return Err(Failure::new(format!("{holds}, which was created here")).exit(CONFLICT).hint(
                "to join another cluster, move that directory away or pass --dir; to start this node, omit --token and --seed",
            ));
        }
        output::warn(&[format!("{holds}, so --token and --seed are ignored")], format);
    }
    role::check(&config)?;
    first_keys::check_exposure(&mut config)?;
    settings.write()?;
    Ok(format!("belongs to cluster {}", known.cluster))
}
