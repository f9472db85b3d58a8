//! Docker and Podman, through their command lines.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use cairn_client_guard::slice::Slice;
use cairn_client_terminal::report::Report;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::tool::Tool;

/// The label of an application's containers. Its value is the id of the slice.
pub(crate) const LABEL: &str = "cairn.slice";
/// The path at which each container mounts the gate.
pub(crate) const GATE_TARGET: &str = "/.cairn-gate";
/// The files that Compose searches for.
pub(crate) const COMPOSE_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The client of an engine, with its global options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Engine(pub(crate) Tool);

/// The parts of `container inspect` that both engines print.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Container {
    pub(crate) id: String,
    name: String,
    pub(crate) image: String,
    config: Config,
    /// Number of restarts by its policy.
    #[serde(default)]
    pub(crate) restart_count: u64,
    pub(crate) state: State,
    pub(crate) mounts: Vec<Mount>,
    /// The end of its last run, if that has just been looked up.
    #[serde(skip)]
    pub(crate) ending: Option<Ending>,
}

/// The end of a container's run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ending {
    pub(crate) code: i32,
    /// Whether somebody has stopped or killed it through the engine.
    pub(crate) is_requested: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct State {
    /// Docker also sets it while the container waits for a restart.
    pub(crate) running: bool,
    pub(crate) restarting: bool,
    pub(crate) started_at: String,
    #[serde(alias = "Healthcheck")]
    pub(crate) health: Option<Health>,
    /// Its first process, or 0.
    pub(crate) pid: i32,
    pub(crate) exit_code: i32,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Health {
    /// `starting`, `healthy` or `unhealthy`. Podman leaves it empty without a check.
    pub(crate) status: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Mount {
    /// `bind`, `volume`, or a type without lasting data.
    #[serde(rename = "Type")]
    pub(crate) kind: String,
    /// The volume's name. It is empty for a directory of the host.
    pub(crate) name: String,
    pub(crate) source: PathBuf,
    pub(crate) destination: PathBuf,
    #[serde(rename = "RW")]
    pub(crate) is_writable: bool,
}

/// The parts of `image inspect` that decide what a container runs.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Image {
    config: Value,
    #[serde(rename = "RootFS")]
    root: Value,
}

impl Image {
    /// Returns a description that is the same for the same content. The id also depends on the engine's image store.
    pub(crate) fn content(&self) -> String {
        // Engines print an unset value as null, as an empty one, or not at all.
        let is_set = |value: &&Value| ![json!(null), json!(""), json!([])].contains(value);
        let settings =
            ["Cmd", "Entrypoint", "Env", "User", "WorkingDir"].map(|key| self.config.get(key).filter(is_set));
        json!([self.root.get("Layers"), settings]).to_string()
    }
}

impl Container {
    pub(crate) fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.config.labels.as_ref()?.get(key).map(String::as_str)
    }

    /// Returns whether it comes from `compose run`, and so is no part of the application.
    pub(crate) fn is_one_off(&self) -> bool {
        self.label("com.docker.compose.oneoff") == Some("True")
    }

    /// Returns whether it has the gate of any agent.
    pub(crate) fn has_gate(&self) -> bool {
        self.mounts.iter().any(|mount| mount.destination == Path::new(GATE_TARGET))
    }

    pub(crate) fn is_gated_by(&self, slice: &Slice) -> bool {
        self.mounts.iter().any(|mount| mount.source == slice.gate_file())
    }
}

impl Engine {
    /// Returns the value of `--cgroup-parent`, which depends on the engine's cgroup driver.
    pub(crate) async fn cgroup_parent(&self, slice: &Slice) -> Result<String, Report> {
        let info: Value = read_json(self.0.with(["info", "--format", "{{json .}}"])).await?;
        let driver = ["/CgroupDriver", "/host/cgroupManager"].iter().find_map(|key| info.pointer(key)?.as_str());
        match driver {
            Some("systemd") => Ok(slice.unit()),
            Some("cgroupfs") => Ok(format!("/{}", slice.unit())),
            _ => Err(Report::invalid(
                format!("{} does not run, or uses no cgroups", self.0.program.display()),
                "start the engine as root",
            )),
        }
    }

    /// Returns the ids of all containers that pass a filter of `ps`, including stopped ones.
    pub(crate) async fn ids(&self, filter: Option<String>) -> Result<Vec<String>, Report> {
        let list = self
            .0
            .with(["ps", "--all", "--quiet", "--no-trunc"])
            .with(filter.map(|filter| format!("--filter={filter}")));
        Ok(list.read().await?.lines().map(Into::into).collect())
    }

    pub(crate) async fn ids_in(&self, slice: &Slice) -> Result<Vec<String>, Report> {
        self.ids(Some(format!("label={LABEL}={}", slice.id))).await
    }

    pub(crate) async fn inspect(&self, ids: Vec<String>) -> Result<Vec<Container>, Report> {
        if ids.is_empty() { Ok(Vec::new()) } else { read_json(self.0.with(["container", "inspect"]).with(ids)).await }
    }

    /// Returns the end of a container's last run, if Docker still has its events. A restart resets the exit code.
    pub(crate) async fn ending_of(&self, id: &str) -> Option<Ending> {
        let format = "--format={{.Action}} {{.Actor.Attributes.exitCode}}";
        let call = self.0.with(["events", "--since=5m", "--until=0s", format, &format!("--filter=container={id}")]);
        let events = call.read().await.ok()?;
        let mut earlier = events.lines().rev().skip_while(|line| !line.starts_with("die "));
        let code = earlier.next()?.strip_prefix("die ")?.parse().ok()?;
        let mut same_run = earlier.take_while(|line| !line.starts_with("start "));
        Some(Ending { code, is_requested: same_run.any(|line| line.starts_with("kill ")) })
    }

    /// Runs a command of the engine on these containers, if there are any.
    pub(crate) async fn apply(&self, command: &[&str], ids: &[String]) -> Result<(), Report> {
        if ids.is_empty() { Ok(()) } else { self.0.with(command).with(ids).run().await }
    }

    /// Returns the images with these names or ids, in their order. Fails if one is missing.
    pub(crate) async fn images(&self, names: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<Vec<Image>, Report> {
        read_json(self.0.with(["image", "inspect"]).with(names)).await
    }

    /// Returns the paths that an image declares with `VOLUME`.
    pub(crate) async fn image_volumes(&self, image: &str) -> Result<Vec<PathBuf>, Report> {
        let images = self.images([image]).await?;
        let volumes = images.first().and_then(|image| image.config.get("Volumes")?.as_object());
        Ok(volumes.into_iter().flatten().map(|(path, _)| path.into()).collect())
    }

    pub(crate) async fn has_image(&self, image: &str) -> bool {
        self.0.with(["image", "inspect", image]).run().await.is_ok()
    }
}

pub(crate) async fn read_json<T: DeserializeOwned>(call: Tool) -> Result<T, Report> {
    let unreadable = Report::io(format!("cannot read the output of {}", call.program.display()));
    serde_json::from_str(&call.read().await?).map_err(|error| unreadable(error.into()))
}
