//! Finds out which writable mounts of an application's containers are saved.
//!
//! `cairn service add` lists the mounts that a command or a project declares. Each run checks those of its real containers.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::engine::{Container, Engine};
use crate::mounts::is_anonymous;
use crate::volumes::{Site, is_volume_name, location_of, resolved};

/// The directories of the host that hold no lasting data.
const VOLATILE: [&str; 4] = ["dev", "proc", "run", "sys"];

/// A mount to which a container can write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Writable {
    /// The service or the container.
    pub(crate) user: String,
    /// The path in the container.
    pub(crate) target: PathBuf,
    pub(crate) source: Source,
}

/// The place that a mount shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A resolved path of the host.
    Path(PathBuf),
    /// The engine's volume with this name.
    Volume(String),
    /// The volume with this key, which has moved into the state.
    Moved(String),
    Anonymous,
}

/// The mounts of a container that does not exist yet.
pub(crate) struct Declared {
    pub(crate) user: String,
    pub(crate) image: Option<String>,
    /// The target of each mount, and its source if it is writable.
    pub(crate) mounts: Vec<(PathBuf, Option<Source>)>,
}

/// Whether a mount's files survive the loss of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Saved,
    /// It contains the state, and other files.
    PartlySaved,
    Unsaved,
    /// The user has marked it as not needed.
    Disposable,
}

/// The values of `--disposable`, and the directory to which their paths are relative.
pub(crate) struct Disposable<'a> {
    pub(crate) marks: &'a [PathBuf],
    pub(crate) base: &'a Path,
}

impl Source {
    /// Classifies a source as a command or a project spells it.
    pub(crate) fn declared(text: Option<&str>, moved: impl Fn(&str) -> bool, base: &Path) -> Self {
        match text {
            None | Some("") => Self::Anonymous,
            Some(key) if moved(key) => Self::Moved(key.into()),
            Some(name) if is_volume_name(name) => Self::Volume(name.into()),
            Some(path) => Self::Path(resolved(&base.join(path))),
        }
    }
}

impl Declared {
    /// Returns the writable mounts, including the volumes of the image.
    pub(crate) async fn writables(mut self, engine: &Engine) -> Vec<Writable> {
        if let Some(image) = &self.image {
            // Each run checks the real containers, if the image is missing now.
            let mut targets = engine.image_volumes(image).await.unwrap_or_default();
            targets.retain(|target| self.mounts.iter().all(|(taken, _)| taken != target));
            self.mounts.extend(targets.into_iter().map(|target| (target, Some(Source::Anonymous))));
        }
        let writable = |(target, source): (PathBuf, Option<Source>)| {
            Some(Writable { user: self.user.clone(), target, source: source? })
        };
        self.mounts.into_iter().filter_map(writable).filter(Writable::is_lasting).collect()
    }
}

impl Writable {
    /// Returns the mounts of a container.
    pub(crate) fn of<'a>(container: &'a Container, site: &'a Site) -> impl Iterator<Item = Self> + 'a {
        container.mounts.iter().filter(|mount| mount.is_writable).filter_map(|mount| {
            let source = match (mount.kind.as_str(), mount.name.strip_prefix(&site.volume(""))) {
                ("bind", _) => Source::Path(resolved(&mount.source)),
                ("volume", Some(key)) => Source::Moved(key.into()),
                ("volume", None) if is_anonymous(mount) => Source::Anonymous,
                ("volume", None) => Source::Volume(mount.name.clone()),
                _ => return None,
            };
            Some(Self { user: container.name().into(), target: mount.destination.clone(), source })
        })
    }

    /// Returns whether it can hold data that outlasts a boot.
    pub(crate) fn is_lasting(&self) -> bool {
        !matches!(&self.source, Source::Path(path) if VOLATILE.iter().any(|dir| path.starts_with(Path::new("/").join(dir))))
    }

    /// Returns the value of `--disposable` that marks it.
    pub(crate) fn mark(&self) -> &Path {
        match &self.source {
            Source::Path(path) => path,
            Source::Volume(name) | Source::Moved(name) => name.as_ref(),
            Source::Anonymous => &self.target,
        }
    }

    pub(crate) fn is_marked_by(&self, mark: &Path, base: &Path) -> bool {
        mark == self.mark() || matches!(&self.source, Source::Path(path) if *path == resolved(&base.join(mark)))
    }

    pub(crate) async fn fate(&self, site: &Site, engine: &Engine, disposable: &Disposable<'_>) -> Fate {
        let place = match &self.source {
            Source::Moved(_) => return Fate::Saved,
            Source::Path(path) => Some(path.clone()),
            Source::Volume(name) => location_of(engine, name).await,
            Source::Anonymous => None,
        };
        self.fate_at(place.as_deref(), &resolved(&site.state), disposable)
    }

    fn fate_at(&self, place: Option<&Path>, state: &Path, disposable: &Disposable<'_>) -> Fate {
        match place {
            Some(place) if place.starts_with(state) => Fate::Saved,
            _ if disposable.marks.iter().any(|mark| self.is_marked_by(mark, disposable.base)) => Fate::Disposable,
            Some(place) if state.starts_with(place) => Fate::PartlySaved,
            _ => Fate::Unsaved,
        }
    }

    /// Describes a mount that needs the user's attention.
    pub(crate) fn lack(&self, fate: Fate) -> Option<String> {
        match fate {
            Fate::Saved | Fate::Disposable => None,
            Fate::PartlySaved => Some(format!("the files of {self} that are outside the state")),
            Fate::Unsaved => Some(self.to_string()),
        }
    }
}

impl fmt::Display for Writable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Source::Path(path) => path.display().fmt(f),
            Source::Volume(name) | Source::Moved(name) => write!(f, "the volume {name}"),
            Source::Anonymous => write!(f, "the anonymous volume {}", self.target.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_inside_the_state_are_saved_and_a_mark_names_a_source() {
        let marks = ["./cache", "/data"].map(PathBuf::from);
        let disposable = Disposable { marks: &marks, base: "/example/shop".as_ref() };
        let fate = |text| {
            let source = Source::declared(text, |_| false, disposable.base);
            let place = if let Source::Path(path) = &source { Some(path.clone()) } else { None };
            let mount = Writable { user: "web".into(), target: "/data".into(), source };
            mount.fate_at(place.as_deref(), "/example/shop/db".as_ref(), &disposable)
        };
        let cases = [
            (Some("./db/inner"), Fate::Saved),
            (Some("./db2"), Fate::Unsaved),
            (Some("/example"), Fate::PartlySaved),
            (Some("/example/shop/cache"), Fate::Disposable),
            (Some("cache"), Fate::Unsaved),
            (None, Fate::Disposable),
        ];
        for (source, expected) in cases {
            assert_eq!(fate(source), expected, "{source:?}");
        }
    }
}
