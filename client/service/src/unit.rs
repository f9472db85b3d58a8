//! A unit of systemd: an agent's own, or one that an agent runs. `containers` finds those that it starts,
//! with the help of `script`.

pub(crate) mod containers;
pub(crate) mod script;

use std::ffi::OsString;

use cairn_client_guard::slice::Slice;
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;

use crate::engine::read_json;
use crate::tool::Tool;

/// The units that run Cairn itself start with these words.
const OWN_UNITS: [&str; 3] = ["cairnd.", "cairn-run@", "cairn-mount"];

/// The name of a unit.
#[derive(Clone, Debug)]
pub(crate) struct Unit(pub(crate) String);

pub(crate) fn systemctl(verb: &str) -> Tool {
    Tool::new("systemctl").with([verb])
}

/// Escapes a name as systemd-escape(1) does.
pub(crate) fn escape(name: &Name) -> String {
    name.as_str().replace('-', r"\x2d").replace('/', "-")
}

impl Unit {
    /// Returns the unit of an agent. It takes the place of an instance of the package's template.
    pub(crate) fn of_agent(name: &Name) -> Self {
        Self(format!("cairn-run@{}.service", escape(name)))
    }

    /// Finds a service that an agent can run, by any of its names.
    pub(crate) async fn find(typed: &str) -> Result<Self, Report> {
        let [id, load, kind, parts] = Self(typed.into()).show(["Id", "LoadState", "Type", "ConsistsOf"]).await?;
        let list = "see `systemctl list-units --all --type service`";
        let (why, hint) = match kind.as_str() {
            _ if typed.contains(['*', '?', '[']) => ("is a pattern", list.into()),
            _ if load == "masked" => ("is masked", format!("run `systemctl unmask {id}`")),
            _ if load != "loaded" || !id.ends_with(".service") => ("is not an installed service", list.into()),
            _ if OWN_UNITS.iter().any(|own| id.starts_with(own)) => ("belongs to Cairn", list.into()),
            "oneshot" if parts.is_empty() => ("keeps no process running", list.into()),
            "oneshot" => ("only groups other units", format!("name one of them: {parts}")),
            _ => return Ok(Self(id)),
        };
        Err(Report::invalid(format!("{typed} {why}"), hint))
    }

    pub(crate) async fn show<const N: usize>(&self, keys: [&str; N]) -> Result<[String; N], Report> {
        Ok(self.show_each(keys).await?.pop().unwrap_or([const { String::new() }; N]))
    }

    /// Returns the properties of each loaded unit that matches this name. The values of a repeated key are joined.
    pub(crate) async fn show_each<const N: usize>(&self, keys: [&str; N]) -> Result<Vec<[String; N]>, Report> {
        let text = systemctl("show").with(["--all", "--property", &keys.join(","), "--", &self.0]).read().await?;
        let value =
            |unit: &str, key| unit.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect();
        Ok(text.split("\n\n").map(|unit| keys.map(|key| value(unit, key))).collect())
    }

    /// Returns the words of its main command, with its variables unexpanded.
    pub(crate) async fn command(&self) -> Result<Vec<OsString>, Report> {
        let [id, shown] = self.show(["Id", "ExecStart"]).await?;
        let line = shown.rsplit_once("argv[]=").and_then(|(_, rest)| rest.split_once(" ; ignore_errors="));
        let mut words: Vec<OsString> =
            line.into_iter().flat_map(|(line, _)| line.split(' ')).map(Into::into).collect();
        if let Some((program, _)) = shown.rsplit_once("{ path=").and_then(|(_, rest)| rest.split_once(" ; argv[]=")) {
            words.splice(..words.len().min(1), [program.into()]);
        }
        // `systemctl` prints no quotes, which matter only for the options of a container.
        let exact = if containers::are_started_by(&words) { exact_command(&id).await } else { None };
        Ok(exact.unwrap_or(words))
    }

    /// Returns a warning if other units cannot work while this one is stopped.
    pub(crate) async fn warning(&self) -> Result<Option<String>, Report> {
        let others = self.show(["RequiredBy", "BoundBy", "TriggeredBy"]).await?.join(" ");
        Ok((!others.trim().is_empty()).then(|| {
            format!(
                "these units need {0}, and will stop or fail without it: {1}; start each with it: `systemctl add-wants {0} UNIT`",
                self.0,
                others.trim()
            )
        }))
    }

    /// Starts the unit, unless it would run outside the slice.
    pub(crate) async fn start_in(&self, slice: &Slice) -> Result<(), Report> {
        if self.show(["Slice"]).await? != [slice.unit()] {
            let hint = "run `cairn service add` with this name, --state and --unit";
            return Err(Report::invalid(format!("{} is not in {}", self.0, slice.unit()), hint));
        }
        // Refused starts count towards the unit's start limit. The call fails for a unit that systemd has not loaded.
        let _ = self.call("reset-failed").run().await;
        // A process that already runs would use the files from before the load.
        self.call("restart").slow().run().await
    }

    /// Stops the unit, if it exists.
    pub(crate) async fn stop(&self) -> Result<(), Report> {
        if self.exit_code().await?.is_none() { self.call("stop").slow().run().await } else { Ok(()) }
    }

    /// Like [`Unit::stop`], for a unit whose processes a fence may have killed.
    ///
    /// In cgroup v1, systemd can miss that the last one has exited. It then waits for the unit's stop time-out, which is an
    /// hour for PostgreSQL. A reload makes it check again.
    pub(crate) async fn stop_after_fence(&self, slice: &Slice) -> Result<(), Report> {
        if slice.processes().is_empty() && self.show(["ActiveState"]).await? == ["deactivating"] {
            systemctl("daemon-reload").run().await?;
        }
        self.stop().await
    }

    /// Returns `None` while the unit runs or restarts, as it does in an upgrade of its package.
    pub(crate) async fn exit_code(&self) -> Result<Option<u8>, Report> {
        let [state, job] = self.show(["ActiveState", "Job"]).await?;
        Ok(match state.as_str() {
            "inactive" if job.is_empty() => Some(0),
            "failed" if job.is_empty() => Some(1),
            _ => None,
        })
    }

    /// Returns whether a failed unit has only reacted badly to its stop, as a JVM does with the exit code 143.
    pub(crate) async fn has_failed_in_its_stop(&self) -> bool {
        let shown = self.show(["Result", "ExecMainStatus"]).await;
        shown.is_ok_and(|[result, status]| result == "timeout" || result == "exit-code" && status == "143")
    }

    pub(crate) fn call(&self, verb: &str) -> Tool {
        systemctl(verb).with(["--", &self.0])
    }
}

/// Asks systemd for a unit's main command. That needs the system bus.
async fn exact_command(id: &str) -> Option<Vec<OsString>> {
    let escape =
        |byte: u8| if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("_{byte:02x}") };
    let object = format!("/org/freedesktop/systemd1/unit/{}", String::from_iter(id.bytes().map(escape)));
    let call = Tool::new("busctl").with(["--json=short", "get-property", "org.freedesktop.systemd1", &object]);
    let reply: serde_json::Value =
        read_json(call.with(["org.freedesktop.systemd1.Service", "ExecStart"])).await.ok()?;
    let words = reply.get("data")?.as_array()?.last()?.get(1)?.as_array()?;
    words.iter().map(|word| Some(word.as_str()?.into())).collect()
}
