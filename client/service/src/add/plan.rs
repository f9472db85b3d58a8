//! Turns the arguments of `cairn service add` into files. It reads this machine, and changes nothing.

use std::env;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use cairn_client_host::args::RunArgs;
use cairn_client_host::program::{CHECKSUM_VARIABLE, starts_containers};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::programs::on_path;
use cairn_client_terminal::report::Report;

use super::bucket;
use crate::args::{AddArgs, VOLUMES_STATE, flag, is_default};
use crate::files::{AgentUnit, Generated, unit_path};
use crate::tool::quoted;
use crate::unit::Unit;
use crate::volumes::{Site, resolved};
use crate::workload::{Kind, Workload};

/// Maximum length of a unit's name, in bytes.
const UNIT_NAME_BYTES_MAX: usize = 255;

/// An installation.
pub(super) struct Plan {
    /// The agent's arguments, with absolute paths.
    pub(super) run: RunArgs,
    pub(super) has_default_state: bool,
    /// Whether the newest version may replace much larger local files.
    pub(super) accepts_smaller_version: bool,
    /// `None` if the agent runs the command itself.
    pub(super) workload: Option<Workload>,
    /// The agent's unit comes last.
    pub(super) files: Vec<Generated>,
}

impl Plan {
    pub(super) async fn new(globals: &Globals, args: AddArgs) -> Result<Self, Report> {
        let AddArgs { mut run, flags, yes, .. } = args;
        let has_default_state = run.state == Path::new(VOLUMES_STATE);
        complete(&mut run, has_default_state)?;
        check(&run)?;
        let mut plan =
            Self { run, has_default_state, accepts_smaller_version: yes, workload: None, files: Vec::new() };
        let RunArgs { name, state, program, .. } = &plan.run;
        if let Some(unit) = &program.unit {
            check_containers_of(&Unit(unit.clone()), &plan.run, &flags).await?;
        }
        if let Some(slice) = program.slice(name, state).filter(|slice| slice.is_managed()) {
            let site = Site { state: state.clone(), slice };
            let workload =
                Workload::read(site, program.unit.as_deref(), program.compose.as_deref(), &program.command).await?;
            plan.files.push(Generated::slice(name, &workload.site.slice));
            plan.files.extend(workload.gate_files().await?);
            plan.workload = Some(workload);
        }
        if plan.run.bucket.to.is_some() {
            plan.files.push(Generated::secrets(name, &bucket::variables()));
        }
        plan.files.push(plan.agent_unit(globals, flags)?);
        plan.files.iter().try_for_each(Generated::check_replaceable)?;
        Ok(plan)
    }

    /// Returns whether this machine has a unit for the name.
    pub(super) fn is_installed(&self) -> bool {
        self.files.last().is_some_and(|unit| unit.path.exists())
    }

    fn agent_unit(&self, globals: &Globals, typed: Vec<OsString>) -> Result<Generated, Report> {
        let RunArgs { name, state, program, grace, bucket, standby, .. } = &self.run;
        let mut flags = vec![flag("state", state)];
        flags.extend((*standby || bucket.to.is_none()).then(|| "--standby".into()));
        flags.extend(
            bucket
                .to
                .iter()
                .map(|url| flag("to", url))
                .chain(bucket.node_dir.iter().map(|dir| flag("node-dir", dir))),
        );
        flags.extend(typed);
        flags.extend(self.workload.as_ref().and_then(|workload| match &workload.kind {
            Kind::Unit(unit, _) => Some(flag("unit", &unit.0)),
            Kind::Container(_) => Some("--container".into()),
            Kind::Compose(_) => program.compose.as_ref().map(|dir| flag("compose", dir)),
        }));
        let volumes: Vec<OsString> =
            self.workload.iter().flat_map(Workload::moved_volumes).map(|(key, _)| key.into()).collect();
        let words: Vec<&[u8]> =
            flags.iter().chain(&program.command).chain(&volumes).map(|word| word.as_encoded_bytes()).collect();
        // `systemctl status` fails for such a unit.
        if let Some(word) = words.iter().find(|word| str::from_utf8(word).is_err()) {
            let message = format!("systemd needs arguments in UTF-8, and \"{}\" is not", word.escape_ascii());
            return Err(Report::invalid(message, "start the program from a script"));
        }
        let variables = [
            format!("CAIRN_ENDPOINTS={}", globals.endpoints().join(",")),
            format!("{CHECKSUM_VARIABLE}={}", crc32c::crc32c(&words.join(&0))),
        ];
        // The unit has another PATH than this shell.
        let mut command = program.command.clone();
        if let Some(first) = command.first_mut()
            && let Some(found) = first.to_str().filter(|word| !word.contains('/')).and_then(on_path)
        {
            *first = found.as_os_str().into();
        }
        let slice = program.slice(name, state);
        let unit = AgentUnit {
            name,
            program: &env::current_exe().map_err(Report::io("cannot find this program"))?,
            state,
            flags: &flags,
            command: &command,
            folder: &self.folder()?,
            variables: &variables,
            has_secrets: bucket.to.is_some(),
            grace: *grace,
            slice: slice.as_ref(),
            gate_file: self.workload.as_ref().and(self.files.get(1)).map(|file| file.path.as_path()),
        };
        Ok(unit.file())
    }

    /// Returns the working directory: the current one, so that relative paths keep their meaning, if the command's user may
    /// enter it.
    fn folder(&self) -> Result<String, Report> {
        let program = &self.run.program;
        let here = env::current_dir().map_err(Report::io("cannot find the working directory"))?;
        let may_enter = |dir: &Path| match (&program.user, dir.metadata()) {
            (Some(user), Ok(it)) => {
                it.mode() & 1 != 0 || it.uid() == user.uid.as_raw() || it.gid() == user.gid.as_raw()
            }
            _ => true,
        };
        if program.command.is_empty() || !here.ancestors().all(may_enter) {
            return Ok("/".into());
        }
        let is_plain = |text: &&str| !text.contains(char::is_control) && !text.ends_with([' ', '\\']);
        let usable = here.to_str().filter(is_plain).filter(|_| !here.starts_with(resolved(&self.run.state)));
        usable.map(Into::into).ok_or_else(|| {
            let hint = "run this command outside the state, and start the program with `env -C DIR` if it needs that";
            Report::invalid(format!("{} cannot be the working directory of a unit", here.display()), hint)
        })
    }
}

/// Refuses a unit whose containers would not be fenced. If it is installed already, its agent raises a warning instead.
async fn check_containers_of(unit: &Unit, run: &RunArgs, typed: &[OsString]) -> Result<(), Report> {
    if unit_path(&Unit::of_agent(&run.name).0).exists() {
        return Ok(());
    }
    // A named volume moves into the default state.
    let is_volume =
        run.state.ends_with("_data") && run.state.ancestors().nth(2).is_some_and(|it| it.ends_with("volumes"));
    let flags = (!is_volume)
        .then(|| flag("state", &run.state))
        .into_iter()
        .chain(run.bucket.to.iter().map(|url| flag("to", url)));
    let flags = flags
        .chain(run.standby.then(|| "--standby".into()))
        .chain(typed.iter().filter(|it| !is_default(it)).cloned());
    let add = flags
        .fold(format!("cairn service add {}", run.name), |line, flag| line + " " + &quoted(&flag.to_string_lossy()));
    unit.refusal_of_containers(&add).await?.map_or(Ok(()), Err)
}

/// Fills in the values that the user may leave out, and makes the paths absolute.
fn complete(run: &mut RunArgs, has_default_state: bool) -> Result<(), Report> {
    let program = &mut run.program;
    program.container |= starts_containers(&program.command) && !program.cgroup;
    if has_default_state {
        if !program.container && program.compose.is_none() {
            return Err(Report::invalid("--state is missing", "name the application's data directory: --state DIR/"));
        }
        // No name has this character, so no state is inside another.
        run.state = VOLUMES_STATE.replace("NAME", &run.name.as_str().replace('/', "+")).into();
    }
    let unusable = |path: &Path| Report::io(format!("cannot use {}", path.display()));
    run.state = absolute(&run.state).map_err(unusable(&run.state))?;
    if run.state.is_dir() {
        run.state.push("");
    }
    for dir in [&mut program.compose, &mut run.bucket.node_dir].into_iter().flatten() {
        *dir = absolute(&dir).map_err(unusable(dir))?.components().collect();
    }
    Ok(())
}

fn check(run: &RunArgs) -> Result<(), Report> {
    run.capture()?;
    run.program.check(run.lease)?;
    if run.program.container && (run.program.user.is_some() || run.stop_signal.is_some()) {
        return Err(Report::invalid(
            "--user and --stop-signal do not apply to a container",
            "pass them to the engine",
        ));
    }
    let unit = Unit::of_agent(&run.name).0;
    if unit.len() > UNIT_NAME_BYTES_MAX {
        let message = format!("the unit's name would have {} bytes, and can have {UNIT_NAME_BYTES_MAX}", unit.len());
        return Err(Report::invalid(message, "choose a shorter name"));
    }
    let settings = PathBuf::from(format!("/etc/cairn/run/{}.env", run.name));
    if settings.exists() {
        let hint = format!("run `systemctl disable --now '{unit}'`, and remove that file and the unit's drop-ins");
        let message = format!("{} already configures an agent for {}", settings.display(), run.name);
        return Err(Error::new(Code::Conflict, message).hint(hint).into());
    }
    Ok(())
}
