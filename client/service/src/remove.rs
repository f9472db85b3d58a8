//! `cairn service rm`
//!
//! The gate file of a unit or a Compose project stays. Without it, the next boot would start a second copy from old files.

use std::fs;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views::View;
use cairn_store::name::Name;
use serde::Serialize;

use crate::checks;
use crate::compose::LISTED_OVERRIDE;
use crate::files::{GATE_FILE_KEY, SLICE_KEY, is_generated, unit_path};
use crate::unit::{Unit, systemctl};

#[derive(Serialize)]
struct Removed<'a> {
    name: &'a Name,
    unit: &'a str,
    gate_file: Option<&'a str>,
}

impl View for Removed<'_> {
    fn table(&self) -> String {
        let gate = self.gate_file.map(|path| {
            let line = if path.contains(LISTED_OVERRIDE) { " and its line in .env" } else { "" };
            format!(
                "\n{path} still keeps the application from starting here; delete it{line} once no other machine runs it"
            )
        });
        format!("removed {}; the files and versions of {} stay{}", self.unit, self.name, gate.unwrap_or_default())
    }
}

pub(crate) async fn run(name: &Name, output: &Output) -> Result<(), Report> {
    checks::machine()?;
    let unit = Unit::of_agent(name);
    let path = unit_path(&unit.0);
    if !is_generated(&path) {
        let error =
            Error::new(Code::NotFound, format!("`cairn service add` has not installed {name} on this machine"));
        return Err(error.hint("see `systemctl list-units --all 'cairn-run@*'`").into());
    }
    let text = fs::read_to_string(&path).map_err(Report::io(format!("cannot read {}", path.display())))?;
    let value = |key| text.lines().find_map(|line| line.strip_prefix(key));
    let was_active = unit.show(["ActiveState"]).await? == ["active"];
    unit.stop().await?;
    if was_active && unit.exit_code().await? != Some(0) {
        output.warn(&format!("the last changes may not be saved; see `journalctl -u '{}'`", unit.0));
    }
    // The call fails for a unit that systemd has already unloaded.
    let _ = unit.call("reset-failed").run().await;
    unit.call("disable").run().await?;
    for file in value(SLICE_KEY).map(unit_path).into_iter().chain([path]).filter(|file| is_generated(file)) {
        fs::remove_file(&file).map_err(Report::io(format!("cannot remove {}", file.display())))?;
    }
    if let Some(slice) = value(SLICE_KEY) {
        // The slice keeps its fence until it is removed.
        Unit(slice.into()).stop().await?;
    }
    systemctl("daemon-reload").run().await?;
    output.print(&Removed { name, unit: &unit.0, gate_file: value(GATE_FILE_KEY) })
}
