//! Checks periodically that this machine has the application's program or images, and which release they are.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_host::args::RunArgs;
use cairn_client_host::findings::Installation;
use cairn_client_host::program::find_program;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_store::proc::OWN_PROGRAM;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::compose::Project;
use crate::engine::{Engine, Image, read_json};
use crate::run_command::RunCommand;
use crate::tool::Tool;
use crate::unit::Unit;
use crate::unit::containers::Containers;
use crate::volumes::resolved;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delays after an agent's first checks that fail. The obstacle may be a project whose files are still being loaded.
const OBSTACLE_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(500), CHECK_INTERVAL);
/// Number of checks in a row that end a finding of unfenced containers. A script may run another program for a moment.
const CLEARING_CHECKS: u8 = 3;
/// Number of hexadecimal digits in a release.
const RELEASE_DIGITS: usize = 12;
/// Size of the largest program whose release is compared, in bytes.
const PROGRAM_BYTES_MAX: u64 = 1 << 30;

/// The inode, the size and the time of the last change of a file.
type Stamp = Option<(u64, u64, i64, i64)>;

/// The release, if it can be compared, or the obstacle to a start.
type Checked = Result<Option<String>, Report>;

/// The thing that an agent starts.
enum Subject {
    Program(PathBuf),
    Container(RunCommand),
    Project(PathBuf),
    Unit(Unit),
}

/// The files of a Compose project, and its images.
#[derive(Serialize, Deserialize)]
struct Outline {
    inputs: Vec<PathBuf>,
    pulled: Vec<String>,
    built: Vec<String>,
}

/// The checks of one agent.
pub(crate) struct Inspector {
    state: PathBuf,
    /// Number of checks that must still find a unit's containers fenced. Zero means that they are.
    checks_to_clear: u8,
    /// The last program, with its release.
    hashed: Option<(Stamp, Option<String>)>,
    /// The project, with the stamps of its files. Reading it takes Compose up to a second.
    project: Option<(Option<String>, Outline)>,
}

impl Inspector {
    /// Returns the checks as a task, and the watch that receives their results.
    pub(crate) fn start(
        args: &RunArgs,
    ) -> Result<(impl Future<Output = !> + use<>, watch::Receiver<Option<Installation>>), Report> {
        let program = &args.program;
        let subject = match (&program.unit, &program.compose, program.command.first()) {
            (Some(unit), ..) => Subject::Unit(Unit(unit.clone())),
            (_, Some(dir), _) => Subject::Project(resolved(dir)),
            _ if program.container => Subject::Container(RunCommand::parse(&program.command)?),
            (.., first) => Subject::Program(first.map(|it| absolute_unless_bare(it)).unwrap_or_default()),
        };
        let mut inspector = Self { state: resolved(&args.state), checks_to_clear: 0, hashed: None, project: None };
        let (results, watch) = watch::channel(None);
        let checks = async move {
            let mut backoff = OBSTACLE_BACKOFF;
            loop {
                let checked = inspector.check(&subject).await;
                let delay = if checked.is_ok() { CHECK_INTERVAL } else { backoff.next_delay() };
                let installation = Some(Installation {
                    release: checked.as_ref().ok().cloned().flatten(),
                    obstacle: checked.err().map(|report| report.message),
                    is_unfenced: inspector.checks_to_clear > 0,
                });
                results.send_if_modified(|known| std::mem::replace(known, installation) != *known);
                sleep(delay).await;
            }
        };
        Ok((checks, watch))
    }

    async fn check(&mut self, subject: &Subject) -> Checked {
        match subject {
            Subject::Program(program) => self.check_program(program).await,
            Subject::Container(run) => check_images(&run.engine, &Vec::from_iter(run.local_image())).await,
            Subject::Project(dir) => self.check_project(dir).await,
            Subject::Unit(unit) => self.check_unit(unit).await,
        }
    }

    async fn check_unit(&mut self, unit: &Unit) -> Checked {
        let command = unit.command().await?;
        let containers = unit.containers(&command).await?;
        let was_unfenced = self.checks_to_clear > 0;
        self.checks_to_clear = match containers {
            Some(Containers::Unfenced) => CLEARING_CHECKS,
            None if was_unfenced => CLEARING_CHECKS,
            _ => self.checks_to_clear.saturating_sub(1),
        };
        if !was_unfenced && self.checks_to_clear > 0 {
            tracing::warn!(
                "the agent can neither pause nor stop the containers of {}: give it their `docker run` command, or --compose",
                unit.0
            );
        }
        match (containers, command.first()) {
            (Some(Containers::Fenced(run)), _) => check_images(&run.engine, &Vec::from_iter(run.local_image())).await,
            (_, Some(program)) => self.check_program(program.as_ref()).await,
            (_, None) => Err(Report::internal(format!("{} is not installed, or is masked", unit.0))),
        }
    }

    async fn check_program(&mut self, program: &Path) -> Checked {
        // A program in the state arrives with it. This process must not wait for its own mount either.
        if program.starts_with(&self.state) {
            return Ok(None);
        }
        let (program, known) = (program.to_owned(), self.hashed.clone());
        let hash = move || {
            let file = find_program(program.as_os_str())?;
            let stamp = stamp_of(&file);
            Ok(known.filter(|(known, _)| *known == stamp).unwrap_or_else(|| (stamp, release_of(&file))))
        };
        let hashed: Result<_, Report> =
            spawn_blocking(hash).await.map_err(|error| Report::internal(error.to_string()))?;
        Ok(self.hashed.insert(hashed?).1.clone())
    }

    /// Only child processes read the project's files, which may be on this process's own mount.
    async fn check_project(&mut self, dir: &Path) -> Checked {
        let stamps = async |outline: &Outline| {
            Tool::new("stat").with(["-Lc", "%i %s %y"]).with(&outline.inputs).read().await.ok()
        };
        let project = match self.project.take() {
            Some((known, outline)) if known.is_some() && known == stamps(&outline).await => (known, outline),
            _ => {
                let outline = read_json(Tool::new(OWN_PROGRAM).with([Path::new("outline"), dir])).await?;
                (stamps(&outline).await, outline)
            }
        };
        let (_, Outline { pulled, built, .. }) = self.project.insert(project);
        let engine = Engine(Tool::new("docker"));
        // Two builds of the same source differ.
        check_images(&engine, &Vec::from_iter(built.iter().map(String::as_str))).await?;
        check_images(&engine, &Vec::from_iter(pulled.iter().map(String::as_str))).await
    }
}

/// Runs `cairn outline`, which prints the outline of a project.
pub async fn print_outline(dir: &Path, output: &Output) -> Result<u8, Report> {
    let project = Project::read(dir).await?;
    let [pulled, built] = project.images();
    // The directory's time shows a new file.
    let inputs = project.inputs().into_iter().filter(|file| file.exists()).chain([dir.into()]).collect();
    output.print_line(&Outline { inputs, pulled, built }).map(|_| 0)
}

async fn check_images(engine: &Engine, names: &[&str]) -> Checked {
    if names.is_empty() {
        return Ok(None);
    }
    let images = match engine.images(names).await {
        Ok(images) => images,
        Err(report) => {
            engine
                .ids(None)
                .await
                .map_err(|_| Report::internal(format!("{} does not reply", engine.0.program.display())))?;
            for name in names {
                if !engine.has_image(name).await {
                    return Err(Report::internal(format!("the image {name} is missing")));
                }
            }
            return Err(report);
        }
    };
    Ok(Some(shortened(blake3::hash(String::from_iter(images.iter().map(Image::content)).as_bytes()))))
}

fn release_of(program: &Path) -> Option<String> {
    let file =
        File::open(program).ok().filter(|file| file.metadata().is_ok_and(|it| it.len() <= PROGRAM_BYTES_MAX))?;
    Some(shortened(blake3::Hasher::new().update_reader(file).ok()?.finalize()))
}

fn shortened(hash: blake3::Hash) -> String {
    format!("{:.RELEASE_DIGITS$}", hash.to_hex())
}

fn stamp_of(file: &Path) -> Stamp {
    file.metadata().ok().map(|it: Metadata| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
}

/// A load may replace the working directory. A bare name is searched on `PATH` at each check.
fn absolute_unless_bare(program: &OsStr) -> PathBuf {
    let program = Path::new(program);
    match (program.parent().filter(|dir| !dir.as_os_str().is_empty()), program.file_name()) {
        (Some(dir), Some(name)) => resolved(dir).join(name),
        _ => program.into(),
    }
}
