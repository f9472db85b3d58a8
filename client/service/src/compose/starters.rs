//! Finds units that start a project with their own list of files. Each boot would start a second copy without the gate.

use std::path::{Path, PathBuf};

use cairn_client_terminal::report::Report;

use super::Project;
use crate::unit::Unit;
use crate::volumes::resolved;

impl Project {
    /// Refuses such a unit while it is enabled or active. It may do other work too, so only the user can disable it.
    pub(super) async fn check_starters(&self) -> Result<(), Report> {
        let (own_files, gate_file) = (self.own_files(), resolved(&self.files.override_path));
        let lacks_gate = |files: &Vec<PathBuf>| {
            let files: Vec<_> = files.iter().map(|file| resolved(file)).collect();
            files.iter().any(|file| own_files.contains(file)) && !files.contains(&gate_file)
        };
        let keys =
            ["Id", "UnitFileState", "ActiveState", "WorkingDirectory", "ExecStartPre", "ExecStart", "ExecStartPost"];
        for [id, setting, state, folder, commands @ ..] in Unit("*.service".into()).show_each(keys).await? {
            let is_in_use = setting.starts_with("enabled") || !matches!(state.as_str(), "inactive" | "failed");
            // systemd marks an optional directory with this character.
            let calls = started_files(&Path::new("/").join(folder.trim_start_matches('!')), &commands.concat());
            if is_in_use && calls.iter().any(lacks_gate) {
                return Err(Report::invalid(
                    format!("{id} calls Compose with --file, so it would start a second copy at each boot"),
                    format!("check that its ExecStop keeps the volumes, then run `systemctl disable --now '{id}'`"),
                ));
            }
        }
        Ok(())
    }
}

/// Returns the files of each `compose up` among the commands. systemd prints commands without their quotes.
fn started_files(folder: &Path, commands: &str) -> Vec<Vec<PathBuf>> {
    let mut folder = folder.to_owned();
    let mut files = Vec::new();
    for command in commands.split([';', '&', '|']) {
        if let Some((_, target)) = command.split_once(" cd ") {
            folder.push(target.trim());
        }
        let Some((call, _)) = command.split_once(" up ").filter(|(call, _)| call.contains("compose ")) else {
            continue;
        };
        let named = call.split(" -").filter_map(|option| option.strip_prefix("-file").or(option.strip_prefix('f')));
        files.push(named.map(|file| folder.join(file.trim_matches([' ', '=', '"', '\'']))).collect());
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_compose_up_are_found_in_each_spelling() {
        let cases: [(&str, &[&str]); 6] = [
            ("docker compose -f a.yml --file=/my shop/b.yml -p x up -d", &["/srv/a.yml", "/my shop/b.yml"]),
            ("/usr/bin/docker-compose --file a.yml up", &["/srv/a.yml"]),
            ("sh -c cd shop && docker compose -f'a.yml' up --force-recreate", &["/srv/shop/a.yml"]),
            ("docker compose -f a.yml exec db backup", &[]),
            ("docker compose up", &[]),
            ("other -f a.yml up", &[]),
        ];
        for (command, files) in cases {
            let shown = format!("{{ path=/bin/x ; argv[]={command} ; ignore_errors=no }}");
            assert_eq!(
                started_files("/srv".as_ref(), &shown).concat(),
                Vec::from_iter(files.iter().map(Path::new)),
                "{command}"
            );
        }
    }
}
