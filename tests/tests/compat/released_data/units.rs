//! The files that `cairn service add` of a release has written. They stay on a machine when its package is upgraded.
//!
//! `units.txt` has the output of each dry run in [`SERVICES`], after its command line. Scripts imitate systemd and Docker.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use cairn_client_protocol::key::GLOBAL_KEY_VARIABLE;
use cairn_tests::released::Release;
use cairn_tests::{Run, bins, test_each_release};
use tempfile::TempDir;

test_each_release!(of_0_4_0 = V0_4_0: units_keep_their_commands_gates_and_checksums);

/// The arguments of each service. `/HOME` stands for the test's directory.
const SERVICES: [&str; 5] = [
    "shop --state /srv/shop/ --user root --sync --force -- /bin/sh /srv/shop.sh",
    "solo --state /srv/solo/ --to s3://acme/prod --standby --retain-daily 3 -- /bin/sh /srv/solo.sh",
    "team/db-1 --state /srv/db/ --unit database --every 5s --exclude *.tmp",
    "cache --sync -- docker run --name cache -v data:/data redis",
    "web --compose /HOME/project",
];
const SYSTEMCTL: &str = r"printf 'Id=database.service\nLoadState=loaded\nType=notify\n'";
const DOCKER: &str = r#"case "$*" in
    info*) echo '{"CgroupDriver": "systemd"}' ;;
    *config) echo '{name: project, services: {db: {image: redis, volumes: ["data:/data"]}}, volumes: {data: {}}}' ;;
esac"#;
/// The variable with the checksum of the settings, which the agents of a name compare.
const CHECKSUM: &str = "CAIRN_SERVICE_CHECKSUM";

/// Returns the output of a dry run, without the paths of this test.
fn dry_run(cairn: &Path, format: &str, service: &str) -> Run {
    let home = TempDir::new().unwrap();
    let (path, cairn) = (home.path().to_str().unwrap(), cairn.canonicalize().unwrap());
    for (name, script) in [("systemctl", SYSTEMCTL), ("docker", DOCKER)] {
        // A child of another thread could keep a file of this process open for writing, so a shell creates it.
        let create = r#"printf '#!/bin/sh\n%s\n' "$1" > "$0""#;
        Run::of(Command::new("sh").args(["-c", create]).arg(home.path().join(name)).arg(script)).expect(0);
        fs::set_permissions(home.path().join(name), Permissions::from_mode(0o755)).unwrap();
    }
    fs::create_dir(home.path().join("project")).unwrap();
    fs::write(home.path().join("project/compose.yaml"), "").unwrap();
    let mut command = Command::new(&cairn);
    command.env_clear().env("PATH", path).env(GLOBAL_KEY_VARIABLE, "secret").current_dir("/");
    command.args(["-o", format, "service", "add", "--dry-run"]).args(service.replace("/HOME", path).split(' '));
    let mut run = Run::of(&mut command).expect(0);
    run.stdout = run.text().replace(path, "/HOME").replace(cairn.to_str().unwrap(), "/usr/bin/cairn").into();
    run
}

fn units_keep_their_commands_gates_and_checksums(release: Release) {
    let path = release.path("units.txt");
    if std::env::var_os("UPDATE_FIXTURE").is_some() && !path.exists() {
        let cairn = release.program("cairn").unwrap();
        let record = |service| format!("\n$ {service}\n{}", dry_run(&cairn, "table", service).text());
        fs::write(&path, SERVICES.map(record).concat()).unwrap();
    }
    let kept = fs::read_to_string(path).unwrap();
    let recorded = Vec::from_iter(kept.split("\n$ ").filter_map(|record| record.split_once('\n')));
    assert_eq!(recorded.len(), SERVICES.len());
    for (service, old) in recorded {
        dry_run(&bins::cairn(), "json", service).json();
        let new = dry_run(&bins::cairn(), "table", service).text();
        // The checksum of a project covers its path, which differs in each run.
        let is_stable = |line: &&str| !(line.contains(CHECKSUM) && service.contains("/HOME"));
        for line in binding_lines(old).filter(is_stable) {
            assert!(new.lines().any(|it| it == line), "{release} wrote `{line}` for `{service}`: {new}");
        }
        let joined = old.replace("\\\n", "");
        let calls = Vec::from_iter(joined.lines().filter_map(|line| line.split_once("=/usr/bin/cairn ")));
        assert_eq!(calls.len(), 2, "a unit starts its agent, and cleans up after it: {old}");
        for (_, call) in calls {
            let flags = call.split_whitespace().take_while(|word| *word != "--").map(|word| word.trim_matches('"'));
            Run::of(Command::new(bins::cairn()).args(flags).arg("--help")).expect(0);
        }
    }
}

/// The agents of a name compare their checksums, and only one machine needs the flag.
#[test]
fn consent_to_replace_larger_files_changes_no_file() {
    let [plain, with_consent] =
        ["", "--yes "].map(|flag| dry_run(&bins::cairn(), "table", &format!("{flag}{}", SERVICES[0])));
    assert_eq!(with_consent.text(), plain.text());
}

/// Returns the lines on which a later agent or a repeated command relies: the paths, the first line of each file, the
/// slices, gates and volumes, and the checksum.
fn binding_lines(files: &str) -> impl Iterator<Item = &str> {
    let parts =
        ["# /", "# Written by", "Slice=", "GateFile=", "AssertPathExists=", "EnvironmentFile=", "cairn_", "/run/"];
    files.lines().filter(move |line| {
        line.contains(CHECKSUM) || !line.starts_with("Exec") && parts.iter().any(|part| line.contains(part))
    })
}
