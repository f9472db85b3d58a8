//! Finds a project's containers, and ends those that lack the gate. They would confirm writes to the original volumes.

use std::path::{Path, PathBuf};

use cairn_client_guard::slice::Slice;
use cairn_client_terminal::report::Report;

use super::Project;
use crate::engine::Container;
use crate::volumes::resolved;

pub(super) const PROJECT_LABEL: &str = "com.docker.compose.project";
const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";
/// The label that lists the project's files, separated by commas. Compose 1 leaves them relative.
const FILES_LABEL: &str = "com.docker.compose.project.config_files";
const SERVICE_LABEL: &str = "com.docker.compose.service";

impl Project {
    pub(crate) fn dir(&self) -> &Path {
        cairn_client_files::folder_of(&self.files.override_path)
    }

    /// Returns the real paths of the user's files.
    pub(super) fn own_files(&self) -> Vec<PathBuf> {
        self.files.users.iter().map(|name| resolved(&self.dir().join(name))).collect()
    }

    /// Returns the ids of the containers of all projects with this name, such as `a/docker` and `b/docker`.
    pub(crate) async fn ids_by_name(&self) -> Result<Vec<String>, Report> {
        self.engine.ids(Some(format!("label={PROJECT_LABEL}={}", self.config.name))).await
    }

    /// Returns the containers that come from this project's files, or that Compose counts as one of its services.
    pub(crate) async fn containers(&self) -> Result<Vec<Container>, Report> {
        let mut containers = self.engine.inspect(self.ids_by_name().await?).await?;
        containers.retain(|it| {
            self.config.services.contains_key(it.label(SERVICE_LABEL).unwrap_or_default()) || self.has_created(it)
        });
        Ok(containers)
    }

    /// Returns whether a container comes from one of the user's files.
    pub(super) fn has_created(&self, container: &Container) -> bool {
        let own_files = self.own_files();
        let [dir, files] = [DIRECTORY_LABEL, FILES_LABEL].map(|key| container.label(key).unwrap_or_default());
        files.split(',').any(|file| own_files.contains(&resolved(&Path::new(dir).join(file))))
    }

    /// Checks that the user has not run the project under another name.
    pub(super) async fn check_name(&self) -> Result<(), Report> {
        let dir = self.dir().display();
        let here = self.engine.ids(Some(format!("label={DIRECTORY_LABEL}={dir}"))).await?;
        let named = self.ids_by_name().await?;
        if here.iter().all(|id| named.contains(id)) {
            return Ok(());
        }
        let message = format!("{dir} has containers under another project name than {}", self.config.name);
        Err(Report::invalid(message, "set their name as COMPOSE_PROJECT_NAME in its .env, or remove them"))
    }

    /// Stops the containers that lack the gate of this slice.
    pub(crate) async fn stop_ungated(&self, slice: &Slice) -> Result<(), Report> {
        self.keep_stopped(self.containers().await?.iter().filter(|it| !it.is_gated_by(slice))).await
    }

    /// Stops containers, and keeps them from starting at a boot.
    pub(crate) async fn keep_stopped(&self, containers: impl IntoIterator<Item = &Container>) -> Result<(), Report> {
        let ids: Vec<String> = containers.into_iter().map(|it| it.id.clone()).collect();
        self.engine.apply(&["update", "--restart=no"], &ids).await?;
        self.engine.apply(&["stop"], &ids).await
    }

    /// Returns the containers of services that lack the gate. A failure is only logged, because a restart would not help.
    pub(crate) async fn ungated_services(&self) -> Vec<Container> {
        let warn = |report: &Report| tracing::warn!("cannot check the project's containers: {}", report.message);
        let all = self.containers().await.inspect_err(warn).unwrap_or_default();
        all.into_iter().filter(|it| !it.has_gate() && !it.is_one_off()).collect()
    }

    /// Fails if a service lacks the gate, unless its container is stopped and among the `earlier` ones. That container is
    /// removed, because Compose may be about to start it.
    pub(crate) async fn remove_ungated(&self, earlier: &[String]) -> Result<(), Report> {
        let mut ungated = self.ungated_services().await;
        ungated.retain(|container| container.state.running || !earlier.contains(&container.id));
        if ungated.is_empty() {
            return Ok(());
        }
        let (ids, names): (Vec<_>, Vec<_>) = ungated.iter().map(|it| (it.id.clone(), it.name())).unzip();
        self.engine.apply(&["rm", "--force"], &ids).await?;
        let settings = self.files.override_path.display();
        Err(Report::invalid(
            format!("removed {}, which Compose has created without the settings in {settings}", names.join(", ")),
            "call Compose in the project's directory and without --file; to add a service, repeat `cairn service add`",
        ))
    }
}
