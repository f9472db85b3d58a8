//! A load or a follower never discards a directory that it replaces: it moves the directory aside, and on a terminal
//! it asks first.

use std::fs;
use std::path::{Path, PathBuf};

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
    // The caller's working directory is never replaced.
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
