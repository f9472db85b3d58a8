//! An application that systemd or a container engine runs, and the calls to that manager.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use cairn_client_terminal::report::Report;

use crate::compose::Project;
use crate::coverage::{Declared, Source};
use crate::engine::{Container, Engine};
use crate::files::{Generated, OTHER_SERVICE};
use crate::mounts::overlaps_state;
use crate::run_command::RunCommand;
use crate::unit::Unit;
use crate::unit::containers::Containers;
use crate::volumes::{Site, files_of, is_volume_name, resolved};

pub(crate) struct Workload {
    pub(crate) site: Site,
    pub(crate) kind: Kind,
}

pub(crate) enum Kind {
    /// A unit, with the container that stays in it.
    Unit(Unit, Option<RunCommand>),
    Container(RunCommand),
    Compose(Box<Project>),
}

impl Workload {
    /// Reads the workload that `--unit`, `--compose` or else the command names. Changes nothing.
    pub(crate) async fn read(
        site: Site,
        unit: Option<&str>,
        compose: Option<&Path>,
        command: &[OsString],
    ) -> Result<Self, Report> {
        let kind = match (unit, compose) {
            (Some(unit), _) => {
                let unit = Unit::find(unit).await?;
                match Containers::of(&unit.command().await?) {
                    Containers::Fenced(command) => Kind::Unit(unit, Some(command)),
                    Containers::None | Containers::Unfenced => Kind::Unit(unit, None),
                }
            }
            (None, Some(dir)) => Kind::Compose(Box::new(Project::read(dir).await?)),
            (None, None) => Kind::Container(RunCommand::parse(command)?),
        };
        let workload = Self { site, kind };
        if !workload.may_write_state() {
            let message = format!("no container has a named volume, or mounts {}", workload.site.state.display());
            return Err(Report::invalid(message, "pass the host's directory with the data as --state DIR/"));
        }
        Ok(workload)
    }

    fn may_write_state(&self) -> bool {
        let is_state =
            |source: &str| !is_volume_name(source) && overlaps_state(&self.site, &resolved(source.as_ref()));
        match &self.kind {
            _ if !self.moved_volumes().is_empty() => true,
            Kind::Unit(..) => true,
            Kind::Container(command) => command.sources().any(is_state),
            Kind::Compose(project) => project.sources().any(is_state),
        }
    }

    pub(crate) fn engine(&self) -> Option<&Engine> {
        match &self.kind {
            Kind::Unit(_, None) => None,
            Kind::Unit(_, Some(command)) | Kind::Container(command) => Some(&command.engine),
            Kind::Compose(project) => Some(&project.engine),
        }
    }

    /// Returns the directory to which the paths of its mounts are relative.
    pub(crate) fn base(&self) -> &Path {
        if let Kind::Compose(project) = &self.kind { project.dir() } else { Path::new(".") }
    }

    /// Returns what each of its containers will mount.
    pub(crate) fn declared_mounts(&self) -> Vec<Declared> {
        let command = match &self.kind {
            Kind::Unit(_, None) => return Vec::new(),
            Kind::Compose(project) => return project.declared_mounts(&self.site),
            Kind::Unit(_, Some(command)) | Kind::Container(command) => command,
        };
        let moved = self.moved_volumes();
        let source = |text| Source::declared(text, |key| moved.contains_key(key), self.base());
        let mounts =
            command.mounts().map(|(text, target, is_writable)| (target.into(), is_writable.then(|| source(text))));
        let user = command.option("name").unwrap_or(&command.image).into();
        vec![Declared { user, image: command.local_image().map(Into::into), mounts: mounts.collect() }]
    }

    /// Returns the keys of the volumes in the state, with the names of their originals.
    pub(crate) fn moved_volumes(&self) -> BTreeMap<String, String> {
        match &self.kind {
            Kind::Unit(..) => BTreeMap::new(),
            Kind::Container(run) => {
                run.moved_volumes(&self.site).into_iter().map(|key| (key.into(), key.into())).collect()
            }
            Kind::Compose(project) => project.moved_volumes(&self.site),
        }
    }

    /// Returns the keys and the directories of the original volumes that this machine has.
    pub(crate) async fn original_volumes(&self) -> Result<BTreeMap<String, PathBuf>, Report> {
        let mut found = BTreeMap::new();
        let Some(engine) = self.engine() else { return Ok(found) };
        for (key, name) in self.moved_volumes() {
            found.extend(files_of(engine, &name).await?.map(|dir| (key, dir)));
        }
        Ok(found)
    }

    /// Returns a difference to running the application by hand.
    pub(crate) async fn warning(&self) -> Result<Option<String>, Report> {
        match &self.kind {
            Kind::Unit(unit, _) => unit.warning().await,
            Kind::Container(command) => Ok(command.warning()),
            Kind::Compose(project) => Ok(project.warning()),
        }
    }

    /// Returns the files that make the manager use the gate and the slice. A run command has options for that.
    pub(crate) async fn gate_files(&self) -> Result<Vec<Generated>, Report> {
        match &self.kind {
            Kind::Unit(unit, _) => Ok(vec![Generated::drop_in(unit, &self.site.slice)]),
            Kind::Container(_) => Ok(Vec::new()),
            Kind::Compose(project) => project.gate_files(&self.site).await,
        }
    }

    /// Refuses an earlier container of the same application. Its parent cgroup cannot change, and it could start at a boot.
    pub(crate) async fn check_alone(&self) -> Result<(), Report> {
        let (engine, own_name, replaced) = match &self.kind {
            Kind::Unit(..) => return Ok(()),
            Kind::Container(command) => (&command.engine, command.option("name"), Vec::new()),
            Kind::Compose(project) => {
                project.check(&self.site).await?;
                (&project.engine, None, project.containers().await?.into_iter().map(|it| it.id).collect())
            }
        };
        let (volumes, state) = (self.moved_volumes(), resolved(&self.site.state));
        let is_rival = |other: &&Container| {
            let mut written = other.mounts.iter().filter(|mount| mount.is_writable);
            own_name == Some(other.name())
                || written.any(|mount| {
                    volumes.values().any(|name| *name == mount.name) || resolved(&mount.source).starts_with(&state)
                })
        };
        let all =
            engine.inspect(engine.ids(None).await?.into_iter().filter(|id| !replaced.contains(id)).collect()).await?;
        let Some(rival) = all.iter().filter(|other| !other.is_gated_by(&self.site.slice)).find(is_rival) else {
            return Ok(());
        };
        let (engine, name) = (engine.0.program.display(), rival.name());
        if rival.has_gate() {
            return Err(Report::invalid(format!("the container {name} belongs to another service"), OTHER_SERVICE));
        }
        Err(Report::invalid(
            format!("the container {name} has the same name or data, and Cairn cannot fence an existing container"),
            format!("run `{engine} stop {name} && {engine} rm {name}`, which keeps its volumes"),
        ))
    }

    /// Fetches the missing images, so that a takeover needs no download.
    pub(crate) async fn fetch_images(&self) -> Result<(), Report> {
        match &self.kind {
            Kind::Container(run) | Kind::Unit(_, Some(run))
                if run.local_image().is_some() && !run.engine.has_image(&run.image).await =>
            {
                if run.option("pull") == Some("never") {
                    return Err(Report::invalid(
                        format!("this machine lacks the image {}", run.image),
                        "build or load it",
                    ));
                }
                run.pull().run().await
            }
            Kind::Compose(project) => project.fetch_images().await,
            _ => Ok(()),
        }
    }

    /// Stops the copy that has run without an agent.
    pub(crate) async fn stop_unsupervised(&self) -> Result<(), Report> {
        match &self.kind {
            Kind::Unit(unit, _) => unit.stop_after_fence(&self.site.slice).await,
            Kind::Container(_) => Ok(()),
            Kind::Compose(project) => project.stop_ungated(&self.site.slice).await,
        }
    }

    /// Copies the named volumes that the state lacks.
    pub(crate) async fn take_over_volumes(&self) -> Result<(), Report> {
        let moved = self.moved_volumes();
        let Some(engine) = self.engine().filter(|_| !moved.is_empty()) else { return Ok(()) };
        let present = self.site.folder("").read_dir().into_iter().flatten().flatten();
        let mut present = present.filter_map(|entry| entry.file_name().into_string().ok());
        let unused = present.find(|key| is_volume_name(key) && !moved.contains_key(key));
        // This machine may have another name for the volume, and would start without its data.
        if let Some((missing, unused)) = moved.keys().find(|key| !self.site.folder(key).exists()).zip(unused) {
            let hint =
                format!("use the same volumes on each machine, or create {}", self.site.folder(missing).display());
            return Err(Report::invalid(format!("the state has the volume {unused}, but not {missing}"), hint));
        }
        for (key, original) in moved {
            self.site.take_over(engine, &key, &original).await?;
            self.site.create_volume(engine, &key).await?;
        }
        Ok(())
    }

    /// Starts the application. It never adopts a running one, which would still use the files from before a load.
    pub(crate) async fn start(&self) -> Result<(), Report> {
        let slice = &self.site.slice;
        self.stop_unsupervised().await?;
        self.take_over_volumes().await?;
        match &self.kind {
            Kind::Unit(unit, _) => unit.start_in(slice).await,
            Kind::Compose(project) => project.start(&self.site).await,
            Kind::Container(command @ RunCommand { engine, .. }) => {
                // After a fence, this also removes the stale port rules of Podman.
                let volumes = format!("--volumes={}", command.option("rm").unwrap_or("false"));
                engine.apply(&["rm", "--force", &volumes], &engine.ids_in(slice).await?).await?;
                engine.0.with(command.rewritten(&self.site, &engine.cgroup_parent(slice).await?)).run().await
            }
        }
    }

    /// Shuts the application down with its own signal and time-out.
    pub(crate) async fn stop(&self) -> Result<(), Report> {
        match &self.kind {
            Kind::Unit(unit, _) => unit.stop().await,
            Kind::Compose(project) => project.stop().await,
            Kind::Container(RunCommand { engine, .. }) => match engine.ids_in(&self.site.slice).await? {
                ids if ids.is_empty() => Ok(()),
                ids => engine.0.with(["stop"]).with(ids).slow().run().await,
            },
        }
    }

    pub(crate) async fn containers(&self) -> Result<Vec<Container>, Report> {
        let Some(engine) = self.engine() else { return Ok(Vec::new()) };
        let slice = &self.site.slice;
        if !matches!(self.kind, Kind::Unit(..)) {
            return engine.inspect(engine.ids_in(slice).await?).await;
        }
        // A unit's container has no label of Cairn.
        let processes = slice.processes();
        let mut running = engine.inspect(engine.ids(Some("status=running".into())).await?).await?;
        running.retain(|container| processes.iter().any(|pid| pid.as_raw_nonzero().get() == container.state.pid));
        Ok(running)
    }

    /// Returns `None` while the application runs.
    ///
    /// Containers have ended once their slice is empty, also if a policy would restart them. A single container that keeps
    /// crashing thus fails over like any other command.
    pub(crate) async fn exit_code(&self) -> Result<Option<u8>, Report> {
        match &self.kind {
            Kind::Unit(unit, _) => unit.exit_code().await,
            _ if !self.site.slice.processes().is_empty() => Ok(None),
            _ => {
                let code =
                    |it: &Container| u8::try_from(it.state.exit_code).unwrap_or(1).max(it.state.running.into());
                Ok(Some(self.containers().await?.iter().map(code).max().unwrap_or(1)))
            }
        }
    }
}
