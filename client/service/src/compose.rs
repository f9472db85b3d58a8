//! A Compose project. An override file gives its services the slice, the gate and the volumes in the state.
//!
//! Compose reads that file by itself, so a plain `compose up` in the project's directory starts no second copy. `sources`
//! arranges that. A call with other files lacks the gate: `starters` refuses a unit that makes one, and `containers` and
//! `standby` deal with the result of any other.

mod containers;
mod sources;
mod standby;
mod starters;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cairn_client_files::folder_of;
use cairn_client_terminal::programs::on_path;
use cairn_client_terminal::report::Report;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::coverage::{Declared, Source};
use crate::engine::{Engine, GATE_TARGET, LABEL};
use crate::files::Generated;
use crate::tool::Tool;
use crate::volumes::{Site, is_volume_name};
use sources::Sources;

pub(crate) use sources::LISTED_OVERRIDE;
pub(crate) use standby::prevent_second_copies;

/// The arguments that print the project. A service of an inactive profile must not use the original volumes either.
const CONFIG: [&str; 3] = ["--profile", "*", "config"];

/// A project as the user's files describe it.
pub(crate) struct Project {
    pub(crate) engine: Engine,
    /// Compose, with those files.
    compose: Tool,
    files: Sources,
    config: Config,
}

/// The output of `compose config`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Config {
    /// Compose 1 prints none.
    name: String,
    #[serde(skip)]
    is_compose_1: bool,
    services: BTreeMap<String, Service>,
    volumes: BTreeMap<String, Volume>,
}

#[derive(Debug, Deserialize)]
struct Service {
    image: Option<String>,
    build: Option<IgnoredAny>,
    profiles: Option<IgnoredAny>,
    #[serde(default)]
    volumes: Vec<Value>,
}

#[derive(Debug, Deserialize)]
struct Volume {
    name: Option<String>,
    driver: Option<String>,
    driver_opts: Option<IgnoredAny>,
}

/// Returns the source of a mount in the short or the long syntax, and whether it is writable.
fn source_of(mount: &Value) -> Option<(&str, bool)> {
    match mount.as_str() {
        Some(short) => {
            short.split_once(':').map(|(source, rest)| (source, !rest.split([':', ',']).any(|it| it == "ro")))
        }
        None => Some((mount.get("source")?.as_str()?, mount.get("read_only") != Some(&json!(true)))),
    }
}

/// Returns the path in the container of a bind mount or a volume. A mount of another type has none.
fn target_of(mount: &Value) -> Option<&str> {
    match (mount.as_str(), mount.get("type").and_then(Value::as_str)) {
        (Some(short), _) => short.split(':').nth(1).or(Some(short)),
        (None, None | Some("bind" | "volume")) => mount.get("target")?.as_str(),
        (None, Some(_)) => None,
    }
}

impl Config {
    /// Returns the services that `compose up` starts.
    fn active_services(&self) -> impl Iterator<Item = (&String, &Service)> {
        self.services.iter().filter(|(_, service)| service.profiles.is_none())
    }

    /// Restores the spelling of each target, by which Compose merges the override.
    fn take_targets_of(&mut self, raw: &Self) {
        for (service, raw) in self.services.iter_mut().filter_map(|(name, it)| Some((it, raw.services.get(name)?))) {
            for (mount, raw) in service.volumes.iter_mut().zip(&raw.volumes) {
                if let Some((target, raw)) = mount.get_mut("target").zip(raw.get("target")) {
                    target.clone_from(raw);
                }
            }
        }
    }

    /// Returns the name that the engine has for a volume.
    fn volume_name(&self, key: &str) -> String {
        self.volumes.get(key).and_then(|volume| volume.name.clone()).unwrap_or_else(|| format!("{}_{key}", self.name))
    }

    fn sources(&self) -> impl Iterator<Item = &str> {
        let mounts = self.services.values().flat_map(|service| &service.volumes);
        mounts.filter_map(source_of).filter_map(|(source, is_writable)| is_writable.then_some(source))
    }

    fn moved_volumes(&self, site: &Site) -> BTreeMap<String, String> {
        let keys = self.sources().filter(|source| is_volume_name(source) && site.takes_volumes(self.sources()));
        let original = |key: &str| {
            let Volume { driver, driver_opts, .. } = self.volumes.get(key)?;
            let is_plain = driver.as_ref().is_none_or(|driver| driver == "local") && driver_opts.is_none();
            is_plain.then(|| self.volume_name(key))
        };
        keys.filter_map(|key| Some((key.into(), original(key)?))).collect()
    }

    /// Returns the override. Compose merges the mounts of a service by their targets.
    fn overrides(&self, site: &Site, cgroup_parent: &str) -> Value {
        let moved = self.moved_volumes(site);
        let replace = |mount: &Value| {
            let (key, is_writable) = source_of(mount).filter(|(key, _)| moved.contains_key(*key))?;
            let mut replaced = mount.clone();
            // Compose 2 would clean this target in the short syntax, and then keep both mounts.
            let is_unclean = |target: &str| target.split('/').skip(1).any(|part| matches!(part, "" | "." | ".."));
            let needs_long_syntax = !self.is_compose_1 && target_of(mount).is_some_and(is_unclean);
            match &mut replaced {
                Value::String(short) => short.replace_range(..key.len(), &site.volume(key)),
                // In the long syntax, Compose 1 gives a new container the volume of the former one.
                long if long.pointer("/volume/subpath").is_none() && !needs_long_syntax => {
                    let mode = if is_writable { "rw" } else { "ro" };
                    let copy = if long.pointer("/volume/nocopy") == Some(&json!(true)) { ",nocopy" } else { "" };
                    *long = format!("{}:{}:{mode}{copy}", site.volume(key), long.get("target")?.as_str()?).into();
                }
                long => *long.get_mut("source")? = site.volume(key).into(),
            }
            Some(replaced)
        };
        let gate = json!({
            "type": "bind",
            "source": site.slice.gate_file(),
            "target": GATE_TARGET,
            "read_only": true,
            // Compose 1 lacks this option, and never creates the source.
            "bind": if self.is_compose_1 { json!({}) } else { json!({ "create_host_path": false }) },
        });
        let services = self.services.iter().map(|(name, service)| {
            let volumes: Value = service.volumes.iter().filter_map(replace).chain([gate.clone()]).collect();
            (name, json!({ "cgroup_parent": cgroup_parent, "labels": { LABEL: site.slice.id }, "volumes": volumes }))
        });
        // `compose down --volumes` spares an external volume.
        let volumes = moved.keys().map(|key| (site.volume(key), json!({ "external": true })));
        json!({ "services": services.collect::<Value>(), "volumes": volumes.collect::<Value>() })
    }
}

impl Project {
    pub(crate) async fn read(dir: &Path) -> Result<Self, Report> {
        let dir = std::path::absolute(dir).map_err(Report::io("cannot find the project"))?;
        if dir.is_file() {
            let hint = format!("pass the project's directory: --compose {}", folder_of(&dir).display());
            return Err(Report::invalid(format!("{} is a file", dir.display()), hint));
        }
        let files = Sources::find(&dir)?;
        let engine = Engine(Tool::new("docker"));
        let compose = find_compose(&engine).await?.in_folder(dir.clone());
        let compose = compose.with(files.users.iter().flat_map(|name| ["--file", name]));
        let mut config: Config = serde_yaml_ng::from_str(&compose.with(CONFIG).read().await?)
            .map_err(|error| Report::internal(format!("cannot read the output of `compose config`: {error}")))?;
        if config.name.is_empty() {
            config.is_compose_1 = true;
            let real = dir.canonicalize().unwrap_or_else(|_| dir.clone());
            let name =
                files.variable("COMPOSE_PROJECT_NAME").or_else(|| real.file_name()?.to_str()).unwrap_or_default();
            config.name =
                name.to_lowercase().replace(|it: char| !it.is_ascii_alphanumeric() && !"-_".contains(it), "");
        } else if let Ok(text) = compose.with(CONFIG).with(["--no-normalize"]).read().await {
            config.take_targets_of(&serde_yaml_ng::from_str(&text).unwrap_or_default());
        }
        Ok(Self { engine, compose, files, config })
    }

    /// Returns the paths and the named volumes that the services may write to.
    pub(crate) fn sources(&self) -> impl Iterator<Item = &str> {
        self.config.sources()
    }

    /// Returns the volumes that move into the state: their keys, with the names that the engine has for them.
    pub(crate) fn moved_volumes(&self, site: &Site) -> BTreeMap<String, String> {
        self.config.moved_volumes(site)
    }

    /// Returns the images of its services. Those that each machine builds itself come second.
    pub(crate) fn images(&self) -> [Vec<String>; 2] {
        let is_true = |value: &str| ["1", "t", "true", "y"].contains(&value.to_lowercase().as_str());
        let is_old = self.config.is_compose_1 || self.files.variable("COMPOSE_COMPATIBILITY").is_some_and(is_true);
        let default_name = |service| format!("{}{}{service}", self.config.name, if is_old { '_' } else { '-' });
        let of = |is_built: bool| {
            let services = self.config.active_services().filter(|(_, service)| service.build.is_some() == is_built);
            let image = |(name, it): (_, &Service)| it.image.clone().or_else(|| is_built.then(|| default_name(name)));
            services.filter_map(image).collect()
        };
        [of(false), of(true)]
    }

    /// Returns what each of its services mounts.
    pub(crate) fn declared_mounts(&self, site: &Site) -> Vec<Declared> {
        let moved = self.moved_volumes(site);
        let mount = |mount: &Value| {
            let is_anonymous_writable = mount.get("read_only") != Some(&json!(true));
            let (text, is_writable) =
                source_of(mount).map_or((None, is_anonymous_writable), |(text, it)| (Some(text), it));
            let source = match Source::declared(text, |key| moved.contains_key(key), self.dir()) {
                Source::Volume(key) => Source::Volume(self.config.volume_name(&key)),
                other => other,
            };
            Some((target_of(mount)?.into(), is_writable.then_some(source)))
        };
        let declared = |(name, service): (&String, &Service)| Declared {
            user: name.clone(),
            image: service.image.clone(),
            mounts: service.volumes.iter().filter_map(mount).collect(),
        };
        self.config.active_services().map(declared).collect()
    }

    /// Returns the files that describe it, including one that may not exist.
    pub(crate) fn inputs(&self) -> Vec<PathBuf> {
        [self.own_files(), vec![self.dir().join(".env")]].concat()
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let path = self.files.addition()?.path;
        Some(format!(
            "{} now lists the project's files: keep that line in any template, and call Compose only in that directory",
            path.display()
        ))
    }

    /// Returns the override, and then the lines that make Compose read it.
    pub(crate) async fn gate_files(&self, site: &Site) -> Result<Vec<Generated>, Report> {
        Ok([self.override_file(site).await?].into_iter().chain(self.files.addition()).collect())
    }

    async fn override_file(&self, site: &Site) -> Result<Generated, Report> {
        let overrides = self.config.overrides(site, &self.engine.cgroup_parent(&site.slice).await?);
        let text = serde_yaml_ng::to_string(&overrides).map_err(|error| Report::internal(error.to_string()))?;
        Ok(Generated::gate(self.files.override_path.clone(), &site.slice, &text))
    }

    /// Checks that Compose accepts the override, and that a unit would run the same project as the user's shell.
    pub(crate) async fn check(&self, site: &Site) -> Result<(), Report> {
        let text = self.override_file(site).await?.text;
        let draft = tempfile::NamedTempFile::new().and_then(|draft| fs::write(&draft, text).map(|()| draft));
        let draft = draft.map_err(Report::io("cannot write a temporary file"))?;
        self.compose.with([Path::new("--file"), draft.path()]).with(CONFIG).run().await?;
        let config = self.compose.with(CONFIG);
        if config.clone().like_unit().read().await != config.read().await {
            return Err(Report::invalid("the project depends on variables of this shell", "set them in its .env"));
        }
        self.check_starters().await?;
        self.check_name().await
    }

    /// Pulls or builds the missing images, so that a takeover needs neither.
    pub(crate) async fn fetch_images(&self) -> Result<(), Report> {
        for (name, Service { image, build, .. }) in self.config.active_services() {
            if image.is_none() || !self.engine.has_image(image.as_deref().unwrap_or_default()).await {
                self.compose.with([if build.is_some() { "build" } else { "pull" }, name]).slow().run().await?;
            }
        }
        Ok(())
    }

    /// Starts new containers. The override is written again, because the user may have added a service.
    pub(crate) async fn start(&self, site: &Site) -> Result<(), Report> {
        self.gate_files(site).await?.iter().try_for_each(Generated::write)?;
        self.with_override(&["up", "--detach", "--force-recreate"]).await
    }

    /// Starts the containers that have waited for another one to become healthy.
    pub(crate) async fn complete_start(&self) -> Result<(), Report> {
        self.with_override(&["up", "--detach", "--no-recreate"]).await
    }

    pub(crate) async fn stop(&self) -> Result<(), Report> {
        self.with_override(&["stop"]).await
    }

    async fn with_override(&self, args: &[&str]) -> Result<(), Report> {
        self.compose.with([Path::new("--file"), &self.files.override_path]).with(args).slow().run().await
    }
}

async fn find_compose(engine: &Engine) -> Result<Tool, Report> {
    let plugin = engine.0.with(["compose"]);
    if plugin.with(["version"]).run().await.is_ok() {
        return Ok(plugin);
    }
    let missing = || Report::invalid("Docker Compose is not installed", "install the package docker-compose");
    on_path("docker-compose").map(Tool::new).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_with_a_slash_at_its_end_keeps_the_long_syntax() {
        let text = "{ services: { db: { volumes: [{ type: volume, source: data, target: /db/ }] } }, volumes: { data: {} } }";
        let overrides = serde_yaml_ng::from_str::<Config>(text).unwrap().overrides(&Site::example(), "parent");
        let expected = json!({ "type": "volume", "source": "cairn_db_data", "target": "/db/" });
        assert_eq!(overrides["services"]["db"]["volumes"][0], expected);
    }

    #[test]
    fn written_local_volume_moves_for_all_its_services() {
        let text = "
            name: shop
            services:
              db: { volumes: ['data:/data:rw', 'nfs:/backup:rw', 'fonts:/fonts:ro', /anonymous] }
              web: { volumes: [{ type: volume, source: data, target: /in, read_only: true }] }
            volumes: { data: {}, fonts: {}, nfs: { driver_opts: { type: nfs } } }";
        let config: Config = serde_yaml_ng::from_str(text).unwrap();
        assert_eq!(config.moved_volumes(&Site::example()), [("data".into(), "shop_data".into())].into());
        let services = &config.overrides(&Site::example(), "parent")["services"];
        assert_eq!(services["db"]["volumes"][0], "cairn_db_data:/data:rw");
        assert_eq!(source_of(&services["web"]["volumes"][0]), Some(("cairn_db_data", false)));
        assert!(["db", "web"].iter().all(|name| services[name]["volumes"][1]["target"] == GATE_TARGET));
    }
}
