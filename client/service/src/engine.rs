//! Docker and Podman, through their command lines.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cairn_client_guard::slice::Slice;
use cairn_client_terminal::report::Report;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::tool::Tool;

/// The label of an application's containers. Its value is the id of the slice.
pub(crate) const LABEL: &str = "cairn.slice";
/// The path at which each container mounts the gate.
pub(crate) const GATE_TARGET: &str = "/.cairn-gate";

/// The client of an engine, with its global options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Engine(pub(crate) Tool);

/// The parts of `container inspect` that both engines print.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Container {
    pub(crate) id: String,
    name: String,
    image: String,
    config: Config,
    pub(crate) state: State,
    pub(crate) mounts: Vec<Mount>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct State {
    pub(crate) running: bool,
    /// Its first process, or 0.
    pub(crate) pid: i32,
    pub(crate) exit_code: i32,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Mount {
    /// The volume's name. It is empty for a directory of the host.
    pub(crate) name: String,
    pub(crate) source: PathBuf,
    pub(crate) destination: PathBuf,
    #[serde(rename = "RW")]
    pub(crate) is_writable: bool,
}

impl Container {
    pub(crate) fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.config.labels.as_ref()?.get(key).map(String::as_str)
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
        let info: serde_json::Value = read_json(self.0.with(["info", "--format", "{{json .}}"])).await?;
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

    /// Runs a command of the engine on these containers, if there are any.
    pub(crate) async fn apply(&self, command: &[&str], ids: &[String]) -> Result<(), Report> {
        if ids.is_empty() { Ok(()) } else { self.0.with(command).with(ids).run().await }
    }

    /// Returns the paths that the container's image declares with `VOLUME`.
    pub(crate) async fn image_volumes(&self, container: &Container) -> Result<Vec<PathBuf>, Report> {
        let image: serde_json::Value = read_json(self.0.with(["image", "inspect", &container.image])).await?;
        let volumes = image.pointer("/0/Config/Volumes").and_then(|volumes| volumes.as_object());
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
