//! Reads and rewrites a `docker run` or `podman run` command. The engine checks the options that Cairn does not use.

use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;

use cairn_client_terminal::report::Report;

use crate::engine::{Engine, GATE_TARGET, LABEL};
use crate::tool::Tool;
use crate::volumes::{Site, is_volume_name};

/// The options of both engines that take no value.
const SWITCHES: &str = "detach disable-content-trust env-host help http-proxy init interactive no-healthcheck no-hostname \
                        no-hosts oom-kill-disable passwd privileged publish-all quiet read-only read-only-tmpfs replace rm \
                        rmi rootfs sig-proxy tls-verify tty unsetenv-all use-api-socket";
const SHORT_SWITCHES: [char; 5] = ['d', 'i', 't', 'P', 'q'];
/// The options with which a container would leave its slice, or could not be detached or started again.
const REFUSED: [&str; 7] = ["cgroup-parent", "cgroups", "pod", "pod-id-file", "attach", "a", "cidfile"];
/// The options with which Podman reports to a unit.
const UNIT_OPTIONS: [&str; 2] = ["sdnotify", "conmon-pidfile"];

/// A command that runs one container.
#[derive(Debug, PartialEq, Eq)]
pub struct RunCommand {
    pub(crate) engine: Engine,
    options: Vec<RunOption>,
    pub(crate) image: String,
    /// The arguments after the image.
    arguments: Vec<String>,
}

/// An option. Its name has no dashes in front.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RunOption {
    name: String,
    value: Option<String>,
}

impl RunOption {
    /// Returns the place of a mount's source in the value.
    fn source_range(&self) -> Option<Range<usize>> {
        let value = self.value.as_deref()?;
        match self.name.as_str() {
            "v" | "volume" => Some(0..value.find(':')?),
            "mount" if !value.contains("volume-opt") && !value.contains("type=image") => {
                let mut end = 0;
                value.split(',').find_map(|field| {
                    end += field.len() + 1;
                    let source = field.strip_prefix("source=").or_else(|| field.strip_prefix("src="))?;
                    Some(end - 1 - source.len()..end - 1)
                })
            }
            _ => None,
        }
    }

    /// Returns the path in the container of a bind mount or a volume. A mount of another type has none.
    fn target(&self) -> Option<&str> {
        let value = self.value.as_deref()?;
        match self.name.as_str() {
            "v" | "volume" => value.split(':').nth(1).or(Some(value)),
            "mount" => {
                let field = |keys: &[&str]| {
                    value.split(',').filter_map(|field| field.split_once('=')).find(|(key, _)| keys.contains(key))
                };
                let is_lasting = matches!(field(&["type"]), None | Some((_, "bind" | "volume")));
                Some(field(&["target", "dst", "destination"]).filter(|_| is_lasting)?.1)
            }
            _ => None,
        }
    }

    fn is_read_only(&self) -> bool {
        let fields = self.value.iter().flat_map(|value| value.split([':', ',']));
        let mut modes = fields.skip(if self.name == "mount" { 0 } else { 2 });
        modes.any(|mode| ["ro", "readonly"].contains(&mode.trim_end_matches("=true").trim_end_matches("=1")))
    }

    fn source(&self) -> Option<&str> {
        self.value.as_ref()?.get(self.source_range()?)
    }

    fn into_words(self) -> Vec<String> {
        match (self.name.len(), self.value) {
            (1, Some(value)) if value.is_empty() => vec![format!("-{}", self.name), value],
            (length, value) => {
                let value = value.map(|value| format!("={value}")).unwrap_or_default();
                vec![format!("{}{}{value}", if length == 1 { "-" } else { "--" }, self.name)]
            }
        }
    }
}

impl RunCommand {
    /// Parses a command line, beginning with the engine's program.
    pub fn parse(words: &[OsString]) -> Result<Self, Report> {
        let command = Self::parse_any(words)?;
        match command.options.iter().find(|option| REFUSED.contains(&option.name.as_str())) {
            Some(RunOption { name, .. }) => {
                Err(Report::invalid(format!("Cairn cannot control a container with the option {name}"), "omit it"))
            }
            None => Ok(command),
        }
    }

    /// Parses a command line that Cairn does not run itself.
    pub(crate) fn parse_any(words: &[OsString]) -> Result<Self, Report> {
        let other = || {
            Report::invalid(
                "Cairn can control only a container that it creates, and this is no plain `docker run` or `podman run`",
                "pass that command itself, in UTF-8 and without a wrapper, or use --compose DIR",
            )
        };
        let words: Vec<&str> = words.iter().map(|word| word.to_str()).collect::<Option<_>>().ok_or_else(other)?;
        let (before, after) = words.split_at(words.iter().position(|word| *word == "run").ok_or_else(other)?);
        let (program, globals) =
            before.strip_suffix(&["container"]).unwrap_or(before).split_first().ok_or_else(other)?;
        let is_engine = ["docker", "podman"].iter().any(|name| Path::new(program).ends_with(name));
        if !is_engine || globals.contains(&"compose") || globals.first().is_some_and(|word| !word.starts_with('-')) {
            return Err(other());
        }
        let mut rest = after.iter().copied().skip(1).peekable();
        let mut options = Vec::new();
        while let Some(word) = rest.next_if(|word| word.starts_with('-')).filter(|word| *word != "--") {
            read_options(word, &mut rest, &mut options);
        }
        let image =
            rest.next().ok_or_else(|| Report::invalid("the command names no image", "add it after the options"))?;
        let engine = Engine(Tool::new(program).with(globals));
        Ok(Self { engine, options, image: image.into(), arguments: rest.map(Into::into).collect() })
    }

    /// Returns the last value of an option. That of a switch is `true`.
    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        Some(self.options.iter().rfind(|option| option.name == name)?.value.as_deref().unwrap_or("true"))
    }

    /// Returns the paths and the named volumes that the container may write to.
    pub fn sources(&self) -> impl Iterator<Item = &str> {
        self.options.iter().filter(|option| !option.is_read_only()).filter_map(RunOption::source)
    }

    /// Returns the source and the target of each mount, and whether it is writable. An anonymous volume has no source.
    pub(crate) fn mounts(&self) -> impl Iterator<Item = (Option<&str>, &str, bool)> {
        self.options.iter().filter_map(|option| Some((option.source(), option.target()?, !option.is_read_only())))
    }

    /// Returns the image that must be present. A unit's variable or a root directory names none.
    pub(crate) fn local_image(&self) -> Option<&str> {
        (self.option("rootfs").is_none() && !self.image.contains('$')).then_some(&self.image)
    }

    /// Returns whether the container stays in the cgroup of its caller, as that of a quadlet does.
    pub(crate) fn stays_in_unit(&self) -> bool {
        self.engine.0.program.ends_with("podman") && matches!(self.option("cgroups"), Some("split" | "disabled"))
    }

    /// Returns the command line without the options that only a unit needs.
    pub(crate) fn without_unit_options(&self) -> Vec<String> {
        let is_kept = |option: &&RunOption| !REFUSED.iter().chain(&UNIT_OPTIONS).any(|name| option.name == *name);
        let options = self.options.iter().filter(is_kept).cloned().flat_map(RunOption::into_words);
        let start = self.engine.0.words().chain(["run".into()]);
        start.chain(options).chain([self.image.clone()]).chain(self.arguments.clone()).collect()
    }

    /// Returns a warning if the command takes a variable from its environment.
    pub(crate) fn warning(&self) -> Option<String> {
        let variables = self.options.iter().filter(|option| ["e", "env"].contains(&option.name.as_str()));
        let name = variables.filter_map(|option| option.value.as_ref()).find(|value| !value.contains('='))?;
        Some(format!("the unit does not have this shell's {name}; pass it with --env-file"))
    }

    pub(crate) fn may_publish_udp(&self) -> bool {
        self.options.iter().any(|option| match option.name.as_str() {
            "p" | "publish" => option.value.as_ref().is_some_and(|ports| ports.contains("udp")),
            name => ["P", "publish-all"].contains(&name),
        })
    }

    /// Returns the call that pulls the image.
    pub(crate) fn pull(&self) -> Tool {
        let shared = ["platform", "arch", "os", "variant", "authfile", "tls-verify"];
        let options = self.options.iter().filter(|option| shared.contains(&option.name.as_str())).cloned();
        self.engine.0.with(["pull"]).with(options.flat_map(RunOption::into_words)).with([&self.image]).slow()
    }

    /// Returns the named volumes that move into the state.
    pub(crate) fn moved_volumes(&self, site: &Site) -> Vec<&str> {
        self.sources().filter(|source| is_volume_name(source) && site.takes_volumes(self.sources())).collect()
    }

    /// Returns the engine's arguments that start the container in its slice.
    ///
    /// They lack `--rm`, which would lose the exit code and the log. The next start removes the container.
    pub(crate) fn rewritten(&self, site: &Site, cgroup_parent: &str) -> Vec<String> {
        let moved = self.moved_volumes(site);
        let mut words = vec!["run".to_owned()];
        for mut option in self.options.iter().filter(|option| option.name != "rm").cloned() {
            let volume = option.source().filter(|source| moved.contains(source)).map(|key| site.volume(key));
            if let (Some(volume), Some(range), Some(value)) = (volume, option.source_range(), &mut option.value) {
                value.replace_range(range, &volume);
            }
            words.extend(option.into_words());
        }
        words.extend([
            "--detach".into(),
            format!("--cgroup-parent={cgroup_parent}"),
            format!("--label={LABEL}={}", site.slice.id),
            // Unlike `--volume`, this never creates its source.
            format!("--mount=type=bind,source={},target={GATE_TARGET},readonly", site.slice.gate_file().display()),
            self.image.clone(),
        ]);
        [words, self.arguments.clone()].concat()
    }
}

/// Reads the options in one word, such as `-dit` or `--name`. The last one may take the next word as its value.
fn read_options<'a>(word: &'a str, rest: &mut impl Iterator<Item = &'a str>, options: &mut Vec<RunOption>) {
    let mut add = |name: String, value: Option<&str>| options.push(RunOption { name, value: value.map(Into::into) });
    if let Some(long) = word.strip_prefix("--") {
        return match long.split_once('=') {
            Some((name, value)) => add(name.into(), Some(value)),
            None if SWITCHES.split(' ').any(|switch| switch == long) => add(long.into(), None),
            None => add(long.into(), rest.next()),
        };
    }
    let mut letters = word.trim_start_matches('-').chars();
    while let Some(letter) = letters.next() {
        match letters.as_str() {
            after if SHORT_SWITCHES.contains(&letter) && !after.starts_with('=') => add(letter.into(), None),
            "" => return add(letter.into(), rest.next()),
            after => return add(letter.into(), Some(after.strip_prefix('=').unwrap_or(after))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<RunCommand, Report> {
        RunCommand::parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn only_writable_named_volumes_before_the_image_are_replaced() {
        let line =
            "docker -H x container run --rm -itv a:/a -vb:/b:z,ro -e -v --mount dst=/c,src=c --init db -v a:/a --rm";
        assert_eq!(
            parse(line).unwrap().rewritten(&Site::example(), "parent").join(" "),
            "run -i -t -v=cairn_db_a:/a -v=b:/b:z,ro -e=-v --mount=dst=/c,src=cairn_db_c --init --detach \
             --cgroup-parent=parent --label=cairn.slice=cairn_db \
             --mount=type=bind,source=/run/cairn-gates/cairn_db,target=/.cairn-gate,readonly db -v a:/a --rm"
        );
    }

    #[test]
    fn volumes_stay_outside_a_state_that_the_container_mounts_itself() {
        for (path, count) in [("/example/db/", 0), ("/example", 0), ("/example/db/inner", 1), ("/example/db2", 1)] {
            let command =
                parse(&format!("podman run -v {path}:/data --volume=cache:/cache -v /anonymous db")).unwrap();
            assert_eq!(command.moved_volumes(&Site::example()).len(), count, "{path}");
        }
    }

    #[test]
    fn mounts_are_listed_in_each_spelling() {
        let command =
            parse("docker run -v a:/a:ro -v /b --mount type=tmpfs,dst=/t --mount src=./c,target=/c db").unwrap();
        assert_eq!(
            Vec::from_iter(command.mounts()),
            [(Some("a"), "/a", false), (None, "/b", true), (Some("./c"), "/c", true)]
        );
    }

    #[test]
    fn commands_whose_container_would_be_outside_the_slice_are_refused() {
        let lines = ["docker start -a db", "docker compose run db", "sudo docker run db", "podman run --pod=a db"];
        for line in lines.into_iter().chain(["docker run --cgroup-parent a db", "docker run --name db", "run"]) {
            assert_eq!(parse(line).unwrap_err().exit, 2, "{line}");
        }
    }
}
