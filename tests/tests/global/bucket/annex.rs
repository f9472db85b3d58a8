//! The user of a service owns its directory, but may not write the parent.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use cairn_tests::account::Account;
use cairn_tests::agent::Agent;
use cairn_tests::bucket::Bucket;
use cairn_tests::killed::at_every_step;
use cairn_tests::mounts::Mount;
use cairn_tests::{Run, files, prepared};

use super::stop;

const ANNEX: &str = ".cairn-annex";

/// Starts a script in the directory `MACHINE/app`.
fn run(bucket: &Bucket, account: Account, machine: &str, script: &str) -> Agent {
    let line = format!("run app --state {machine}/app --exclude .* --exclude media/ --to URL -- sh -c");
    let mut run = bucket.command_as(account, &line);
    run.arg(format!("trap 'exit 0' TERM; cd {machine}/app; {script}"));
    Agent::start(run)
}

fn own_folder(bucket: &Bucket, account: Account, path: &str) -> PathBuf {
    let folder = bucket.folder(path);
    account.give(&folder);
    folder
}

#[test]
fn mount_point_in_a_closed_parent_is_saved_rolled_back_and_continued_elsewhere() {
    let (bucket, Some(account)) = (Bucket::in_directory(), Account::named("nobody")) else { return };
    let Some(_disk) = Mount::formatted(&bucket.folder("a/app"), "mkfs.ext4", &[]) else { return };
    let state = own_folder(&bucket, account, "a/app");
    chown(state.join("lost+found"), Some(0), None).unwrap();
    let first =
        "mkdir media sealed; echo photo > media/first; echo good > sealed/text; chmod 555 sealed; chmod 750 .";
    run(&bucket, account, "a", first).end().expect(0);
    run(&bucket, account, "a", "echo bad > sealed/text; echo more > other; chmod 755 .").end().expect(0);
    Run::of(&mut bucket.command_as(account, "rollback app --to URL --version 1")).expect(0);

    let show = "echo found $(cat sealed/text media/first) $(ls) $(stat -c %a . sealed)";
    let agent = run(&bucket, account, "a", show);
    assert_eq!(agent.until_output("found "), "good photo lost+found media sealed 750 555");
    agent.end().expect(0);
    assert_eq!(files::names(&bucket.folder("a")), ["app"]);
    let loaded = own_folder(&bucket, account, "loaded");
    Run::of(&mut bucket.command_as(account, "load app --from URL --out loaded")).expect(0);
    assert_eq!(files::names(&loaded), ["sealed"]);

    fs::write(bucket.folder("b/app").join("unsaved"), "mine").unwrap();
    let other = own_folder(&bucket, account, "b/app");
    let agent = run(&bucket, account, "b", show);
    assert_eq!(agent.until_output("found "), "good sealed 750 555");
    agent.end().expect(0);
    assert_eq!(files::names(&other.join(ANNEX).join("app.replaced")), ["unsaved"]);
}

#[test]
fn one_state_never_has_its_locks_in_two_places() {
    let (bucket, Some(account)) = (Bucket::in_directory(), Account::named("nobody")) else { return };
    own_folder(&bucket, account, "a/app");
    let agent = run(&bucket, account, "a", "echo up; while :; do sleep 0.2; done");
    agent.until_output("up");
    let refused = bucket.cairn("run app --state a/app/ --to URL -- true").expect(2);
    assert!(refused.stderr.contains("could not write"), "{}", refused.stderr);
    stop(agent).expect(0);

    own_folder(&bucket, account, "b/app");
    bucket.cairn("run app --state b/app/ --to URL -- true").expect(0);
    own_folder(&bucket, account, "b/app");
    let refused = run(&bucket, account, "b", "true").end().expect(2);
    assert!(refused.stderr.contains("earlier agent"), "{}", refused.stderr);
}

/// Returns the names and the texts of the files in a directory.
fn content(folder: &Path) -> Vec<String> {
    let describe = |name: &String| Some(format!("{name}={}", fs::read_to_string(folder.join(name)).ok()?));
    files::names(folder).iter().filter_map(describe).collect()
}

fn fill(folder: &Path, names: [&str; 3], text: &str) {
    fs::create_dir_all(folder).unwrap();
    names.iter().for_each(|name| fs::write(folder.join(name), text).unwrap());
}

#[test]
fn interrupted_load_is_never_saved_and_keeps_the_previous_files_together() {
    let Some(account) = Account::named("nobody") else { return };
    let cluster = prepared::start(1, 0, &[]);
    let [new, old, home, state] = ["new", "old", "home", "lib/app"].map(|name| cluster.scratch().join(name));
    fill(&new, ["a", "b", "c"], "new");
    fill(&old, ["b", "c", "d"], "old");
    Run::of(cluster.command("n1", ["save", "app", "--replicas=0"]).arg(&new)).expect(0);
    fs::create_dir(&home).unwrap();
    let cairn = |words: &[&str]| {
        let mut command = account.cairn(&cluster, "n1", &home);
        command.args(words);
        command
    };
    let path = state.to_str().unwrap();
    let prepare = || {
        let _ = fs::remove_dir_all(&state);
        fill(&state, ["b", "c", "d"], "old");
        fs::create_dir(state.join(ANNEX)).unwrap();
        account.give(&state);
        cairn(&["load", "app", "--force", "--out", path])
    };
    let mut torn = 0;
    at_every_step(prepare, |_| {
        if ![content(&old), content(&new)].contains(&content(&state)) {
            torn += 1;
            let refused = Run::of(&mut cluster.command("n1", ["save", "other", "--replicas=0", path])).expect(1);
            assert!(refused.stderr.contains("is incomplete"), "{}", refused.stderr);
        }
        Run::of(&mut cairn(&["run", "app", "--replicas=0", "--state", path, "--", "true"])).expect(0);
        assert_eq!(content(&state), content(&new));
        assert_eq!(content(&state.join(ANNEX).join("app.replaced")), content(&old));
    });
    assert!(torn > 0);

    // The user cannot move a directory of root.
    let mut load = prepare();
    fs::create_dir(state.join("foreign")).unwrap();
    fs::set_permissions(state.join("foreign"), fs::Permissions::from_mode(0o755)).unwrap();
    assert!(Run::of(&mut load).expect(1).stderr.contains("cannot move foreign"));
    assert_eq!(content(&state), content(&old));
    assert_eq!(files::names(&state.join(ANNEX)), [""; 0]);
}
