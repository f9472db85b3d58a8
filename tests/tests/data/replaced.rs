//! A load or a follower never discards unsaved files in a directory that it replaces: it moves the directory aside, and
//! on a terminal it asks first.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::agent::{self, Agent};
use cairn_tests::follower::Follower;
use cairn_tests::terminal::Terminal;
use cairn_tests::{Cluster, Run, Shared, bins, files, killed};

static CLUSTER: Shared = Shared::new(1, 0);

/// Saves a directory with these files as the next version.
fn save(cluster: &Cluster, name: &str, contents: &[(&str, &str)]) {
    let root = tempfile::tempdir_in(cluster.scratch()).unwrap();
    contents.iter().for_each(|(file, text)| fs::write(root.path().join(file), text).unwrap());
    Run::of(cluster.command("n1", ["save", name, "--replicas", "0"]).arg(root.path())).expect(0);
}

fn load(cluster: &Cluster, name: &str, out: &Path, more: &[&str]) -> Run {
    Run::of(cluster.command("n1", ["load", name]).args(more).arg("--out").arg(out))
}

/// Creates an empty directory for the outputs of one test.
fn home(cluster: &Cluster, name: &str) -> PathBuf {
    let home = cluster.scratch().join(name);
    fs::create_dir(&home).unwrap();
    home
}

#[test]
fn load_into_an_empty_directory_needs_no_force() {
    let cluster = CLUSTER.get();
    save(&cluster, "into/empty", &[("a", "1")]);
    let home = home(&cluster, "empty");
    fs::create_dir(home.join("out")).unwrap();
    load(&cluster, "into/empty", &home.join("out"), &[]).expect(0);
    assert_eq!(files::names(&home.join("out")), ["a"]);
    assert_eq!(files::names(&home), ["out"]);
    // A destination needs a name.
    let mut inside = cluster.command("n1", ["load", "into/empty", "--out", "."]);
    let error = Run::of(inside.current_dir(home.join("out"))).expect(2).error();
    assert!(error["hint"].as_str().unwrap().contains("../NAME"), "{error}");
}

#[test]
fn replaced_directory_with_unsaved_files_is_moved_aside() {
    let cluster = CLUSTER.get();
    save(&cluster, "over/mine", &[("a", "1"), ("b", "1")]);
    let home = home(&cluster, "mine");
    let out = home.join("out");
    fs::create_dir(&out).unwrap();
    fs::write(out.join("notes"), "mine").unwrap();

    let error = load(&cluster, "over/mine", &out, &[]).expect(2).error();
    assert!(error["hint"].as_str().unwrap().contains("kept as"), "{error}");
    assert_eq!(files::names(&out), ["notes"]);

    let stderr = load(&cluster, "over/mine", &out, &["--force"]).expect(0).stderr;
    let kept = home.join("out.replaced");
    assert!(stderr.contains(&format!("kept at {}", kept.display())), "{stderr}");
    assert_eq!((files::names(&out), files::names(&kept)), (vec!["a".into(), "b".into()], vec!["notes".into()]));

    // A directory that is unchanged since it was loaded is not kept.
    save(&cluster, "over/mine", &[("a", "22")]);
    assert_eq!(load(&cluster, "over/mine", &out, &["--force"]).expect(0).stderr, "");
    assert_eq!(
        (files::names(&out), files::names(&home)),
        (vec!["a".into()], vec!["out".into(), "out.replaced".into()])
    );
    fs::write(out.join("a"), "edited").unwrap();
    load(&cluster, "over/mine", &out, &["--force"]).expect(0);
    assert_eq!(fs::read_to_string(home.join("out.replaced-2/a")).unwrap(), "edited");
}

/// Returns a `cairn` command with the output format for people.
fn plain(cluster: &Cluster, words: &[&str]) -> Command {
    let mut command = Command::new(bins::cairn());
    command.args(["--endpoint", &cluster.node("n1").endpoint]).args(words);
    command
}

#[test]
fn every_removal_of_a_directory_is_reported() {
    let cluster = CLUSTER.get();
    save(&cluster, "reported", &[("a", "1")]);
    let home = home(&cluster, "reported");
    let force = || Run::of(plain(&cluster, &["load", "reported", "--force", "--out", "out"]).current_dir(&home));
    assert_eq!(force().expect(0).stderr, "");
    assert!(force().expect(0).stderr.contains("out was an unmodified version, and is not kept"));
    for round in 1..=10 {
        fs::write(home.join("out/notes"), "mine").unwrap();
        let stderr = force().expect(0).stderr;
        assert_eq!(stderr.contains("removed out.replaced: only the newest 9"), round == 10, "{stderr}");
    }
}

#[test]
fn directory_with_the_same_sizes_and_times_is_kept_if_its_bytes_differ() {
    let cluster = CLUSTER.get();
    let home = home(&cluster, "lookalike");
    for (folder, text) in [("saved", "1"), ("same", "1"), ("other", "2")] {
        let file = home.join(folder).join("a");
        fs::create_dir(home.join(folder)).unwrap();
        fs::write(&file, text).unwrap();
        File::open(file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    Run::of(cluster.command("n1", ["save", "lookalike", "--replicas", "0"]).arg(home.join("saved"))).expect(0);
    for folder in ["same", "other"] {
        load(&cluster, "lookalike", &home.join(folder), &["--force"]).expect(0);
    }
    assert_eq!(files::names(&home), ["other", "other.replaced", "same", "saved"]);
    assert_eq!(fs::read_to_string(home.join("other.replaced/a")).unwrap(), "2");
}

#[test]
fn working_directory_is_replaced_by_load_follow_and_run() {
    let cluster = CLUSTER.get();
    save(&cluster, "working", &[("a", "1")]);
    let out = home(&cluster, "working").canonicalize().unwrap().join("out");
    // The relative path leads through a directory that the version lacks.
    let inside = |mut command: Command| {
        fs::create_dir_all(out.join("deep")).unwrap();
        command.current_dir(out.join("deep"));
        command
    };
    let loaded = Run::of(&mut inside(plain(&cluster, &["load", "working", "--force", "--out", "../../out"])));
    assert!(loaded.expect(0).stderr.contains(&format!("was replaced; run `cd {}`", out.display())));
    assert_eq!(files::names(&out), ["a"]);

    let follow = cluster.command("n1", ["follow", "working", "--force", "--out", "../../out"]);
    let follower = Follower::start(inside(follow));
    follower.until(1);
    save(&cluster, "working", &[("b", "2")]);
    follower.until(2);
    drop(follower);
    assert_eq!(files::names(&out), ["b"]);

    let more = ["--replicas", "0", "--lease", "1m"];
    let run = cluster.command("n1", agent::words("working", Path::new("../../out"), &more, "ls \"$CAIRN_STATE\""));
    assert_eq!(Agent::start(inside(run)).end().expect(0).text(), "b");
}

#[test]
fn report_that_is_redirected_comes_with_a_hint() {
    let cluster = CLUSTER.get();
    save(&cluster, "redirected", &[("a", "1")]);
    let path = home(&cluster, "redirected").join("report");
    let into_file = |command: &mut Command| Run::of(command.stdout(File::create(&path).unwrap())).expect(0).stderr;
    let report = || plain(&cluster, &["load", "redirected"]);
    assert!(into_file(&mut report()).contains("add `--out -`"));
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains("redirected") && !text.contains("note"), "{text}");
    assert!(Run::of(&mut report()).expect(0).stderr.contains("add `--out -`"), "a pipe");

    assert_eq!(into_file(report().args(["-o", "json"])), "");
    assert_eq!(into_file(report().args(["--out", "/dev/null"])), "");
    // With `2>&1`, the hint would become part of the report.
    let both = File::create(&path).unwrap();
    Run::of(report().stdout(both.try_clone().unwrap()).stderr(both)).expect(0);
    assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), text.lines().count());
}

#[test]
fn no_file_is_lost_if_the_command_is_killed() {
    let cluster = CLUSTER.get();
    save(&cluster, "killed", &[("a", "1")]);
    let home = home(&cluster, "killed");
    let out = home.join("out");
    let prepare = || {
        fs::remove_dir_all(&home).unwrap();
        fs::create_dir_all(&out).unwrap();
        fs::write(out.join("notes"), "mine").unwrap();
        let mut command = cluster.command("n1", ["load", "killed", "--force", "--out"]);
        command.arg(&out);
        command
    };
    killed::at_every_step(prepare, |is_killed| {
        let kept = home.join("out.replaced/notes");
        assert!(out.is_dir() && (kept.exists() || out.join("notes").exists()), "{:?}", files::names(&home));
        // The next load completes the replacement and deletes no other files.
        load(&cluster, "killed", &out, &["--force"]).expect(0);
        let mut folders = fs::read_dir(&home).unwrap().map(|entry| entry.unwrap().path());
        assert!(folders.any(|folder| folder.join("notes").exists()), "{:?}", files::names(&home));
        assert!(
            files::names(&home).iter().all(|name| name.starts_with("out")),
            "{is_killed}: {:?}",
            files::names(&home)
        );
    });
}

#[test]
fn follower_moves_an_existing_directory_aside() {
    let cluster = CLUSTER.get();
    save(&cluster, "followed", &[("a", "1")]);
    let home = home(&cluster, "follow");
    let out = home.join("out");
    fs::create_dir(&out).unwrap();
    fs::write(out.join("notes"), "mine").unwrap();
    let mut follow = cluster.command("n1", ["follow", "followed", "--force", "--out"]);
    follow.arg(&out);
    let follower = Follower::start(follow);
    follower.until(1);
    assert!(follower.next_stderr_line().contains("out.replaced"));
    save(&cluster, "followed", &[("b", "2")]);
    follower.until(2);
    assert_eq!(
        (files::names(&out), files::names(&home)),
        (vec!["b".into()], vec!["out".into(), "out.replaced".into()])
    );
    assert_eq!(files::names(&home.join("out.replaced")), ["notes"]);
}

#[test]
fn load_on_a_terminal_asks_before_it_replaces_a_directory() {
    let cluster = CLUSTER.get();
    save(&cluster, "asked", &[("a", "1")]);
    let home = home(&cluster, "asked");
    let out = home.join("out");
    fs::create_dir(&out).unwrap();
    fs::write(out.join("notes"), "mine").unwrap();
    let line = format!(
        "{} --endpoint {} load asked --out {}",
        bins::cairn().display(),
        cluster.node("n1").endpoint,
        out.display()
    );
    for (answer, code) in [("n", 1), ("y", 0)] {
        let mut terminal = Terminal::start(&line);
        terminal.until_shown("Replace it, and keep the old one as");
        assert_eq!(files::names(&out), ["notes"]);
        terminal.type_line(answer);
        let (ended, shown) = terminal.end();
        assert_eq!(ended, code, "{shown}");
    }
    assert_eq!(
        (files::names(&out), files::names(&home.join("out.replaced"))),
        (vec!["a".into()], vec!["notes".into()])
    );
}
