//! Tests of excluded entries, of links that lead out, and of entries that change during packing.

use std::io::Write;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixListener;

use super::*;

/// A directory `tree` to pack, next to a directory `other`.
struct Source(tempfile::TempDir);

impl Source {
    /// Creates the entries: `a/` is a directory, `a -> b` a link, and any other a file of ten bytes.
    fn new(entries: &[&str]) -> Self {
        let source = Self(tempfile::tempdir().unwrap());
        for name in ["tree", "other"] {
            fs::create_dir(source.0.path().join(name)).unwrap();
        }
        for entry in entries {
            match entry.split_once(" -> ") {
                Some((path, target)) => symlink(target, source.at(path)).unwrap(),
                None if entry.ends_with('/') => fs::create_dir(source.at(entry)).unwrap(),
                None => fs::write(source.at(entry), "ten bytes.").unwrap(),
            }
        }
        source
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join("tree").join(path)
    }

    fn append(&self, path: &str) {
        File::options().append(true).open(self.at(path)).unwrap().write_all(b"more").unwrap();
    }

    /// Packs and unpacks the tree, and calls `change` once a file named `z` has been reached. Returns the warnings too.
    fn copy(&self, selection: &Selection, mut change: impl FnMut()) -> Result<(World, String), String> {
        let path = self.0.path().join("packed");
        let mut at_file = |path: &Path, _: &File| {
            if path.ends_with("z") {
                change();
            }
            Ok(None)
        };
        let packed =
            pack_with(&self.at(""), selection, &File::create(&path).unwrap(), &path, &mut |_| Ok(()), &mut at_file);
        let (warnings, world) = (packed.map_err(|fault| fault.to_string())?, World::new());
        world.unpack(&fs::read(path).unwrap()).unwrap();
        Ok((world, warnings.join("\n")))
    }
}

fn excluding(patterns: &[&str]) -> Selection {
    Selection { exclude: patterns.iter().map(|text| text.parse().unwrap()).collect(), dereference: false }
}

fn following(patterns: &[&str]) -> Selection {
    Selection { dereference: true, ..excluding(patterns) }
}

#[test]
fn sockets_and_excluded_entries_are_left_out_and_may_change() {
    let source = Source::new(&["a/", "a/app.pid", "a/data", "logs/", "logs/today", "z"]);
    fs::hard_link(source.at("a/app.pid"), source.at("b")).unwrap();
    let change = || {
        fs::remove_file(source.at("logs/today")).unwrap();
        fs::write(source.at("a/new.pid"), "").unwrap();
        UnixListener::bind(source.at("a/late")).unwrap();
    };
    UnixListener::bind(source.at("socket")).unwrap();
    let (world, warnings) = source.copy(&excluding(&["*.pid", "/logs"]), change).unwrap();
    assert_eq!(names(&world.target()), ["a", "b", "z"]);
    assert_eq!(names(&world.target().join("a")), ["data"]);
    assert_eq!((fs::read(world.target().join("b")).unwrap(), warnings), (b"ten bytes.".to_vec(), String::new()));
}

#[test]
fn entry_that_changes_is_named() {
    let overwrite = |source: &Source| {
        let file = File::options().write(true).open(source.at("a/file")).unwrap();
        file.write_all_at(b"T", 0).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    };
    let assert_named = |named: &str, change: &dyn Fn(&Source)| {
        let source = Source::new(&["a/", "a/file", "a.b", "z"]);
        let message = source.copy(&Selection::default(), || change(&source)).err().unwrap();
        assert!(message.ends_with(&format!("tree/{named} changed while it was read")), "{message}");
    };
    assert_named("a/file", &overwrite);
    assert_named("a/file", &|source| {
        overwrite(source);
        source.append("a/file");
    });
    assert_named("a/file", &|source| fs::remove_file(source.at("a/file")).unwrap());
    assert_named("a/file", &|source| fs::write(source.at("a/file"), "ten").unwrap());
    assert_named("a/new", &|source| fs::write(source.at("a/new"), "").unwrap());
    assert_named("zz", &|source| fs::write(source.at("zz"), "").unwrap());
    assert_named("z", &|source| fs::remove_file(source.at("z")).unwrap());
    assert_named("z", &|source| fs::write(source.at("z"), "").unwrap());
}

#[test]
fn appended_bytes_are_left_out_with_a_warning() {
    let source = Source::new(&["log", "z"]);
    fs::hard_link(source.at("log"), source.at("log-too")).unwrap();
    File::create(source.at("sparse")).unwrap().write_all_at(b"end", 1 << 20).unwrap();
    let change = || ["log", "sparse", "z"].into_iter().for_each(|path| source.append(path));
    let (world, warnings) = source.copy(&Selection::default(), change).unwrap();
    for name in ["log", "log-too", "z"] {
        assert_eq!(fs::read(world.target().join(name)).unwrap(), b"ten bytes.");
    }
    assert_eq!(world.target().join("sparse").metadata().unwrap().len(), (1 << 20) + 3);
    assert!(warnings.ends_with(r#"left out: "log", "sparse", "z""#), "{warnings}");
}

#[test]
fn links_that_lead_out_are_named() {
    let inside = ["a/", "a/in -> ../a/../file", "file", "self -> .", "unknown -> a/missing"];
    let outside = ["a/up -> ../../other", "absolute -> /", "back -> ../tree/file", "through -> self/../other"];
    let (_, warnings) = Source::new(&[&inside[..], &outside].concat()).copy(&Selection::default(), || ()).unwrap();
    assert!(warnings.contains(r#": "a/up", "absolute", "back", "through"; use --dereference"#), "{warnings}");
    assert_eq!(Source::new(&inside).copy(&Selection::default(), || ()).unwrap().1, "");

    let many: Vec<_> = (10..22).map(|number| format!("{number} -> ..")).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    let (_, warnings) = Source::new(&many).copy(&Selection::default(), || ()).unwrap();
    assert!(warnings.contains(r#""19" and 2 more;"#), "{warnings}");
}

#[test]
fn only_links_that_lead_out_are_followed() {
    let source = Source::new(&[
        "../blob",
        "../other/data",
        "../other/in -> data",
        "../other/out -> ../blob",
        "file -> ../blob",
        "folder -> ../other",
        "same -> ../other",
        "self -> .",
    ]);
    let (world, warnings) = source.copy(&following(&[]), || ()).unwrap();
    for path in ["file", "folder/data", "folder/out", "same/data"] {
        let there = world.target().join(path).symlink_metadata().unwrap();
        assert!(there.is_file() && there.len() == 10 && there.nlink() == 1, "{path}");
    }
    assert!(world.target().join("self").is_symlink() && world.target().join("folder/in").is_symlink());
    assert_eq!(warnings, "");
}

#[test]
fn link_that_cannot_be_followed_is_named_and_can_be_excluded() {
    let cases: [(&[&str], &str); 4] = [
        (&["link -> ../missing"], "tree/link is a link that cannot be followed"),
        (&["link -> ../tree/link"], "tree/link is a link that cannot be followed"),
        (&["link -> .."], "tree/link is a link to a directory that contains it"),
        (
            &["link -> ../other", "../other/again -> ../other"],
            "tree/link/again is a link to a directory that contains it",
        ),
    ];
    for (entries, expected) in cases {
        let source = Source::new(entries);
        let message = source.copy(&following(&["packed"]), || ()).err().unwrap();
        assert!(message.contains(expected), "{message}");
        assert_eq!(names(&source.copy(&following(&["link"]), || ()).unwrap().0.target()), [""; 0]);
    }
}

#[test]
fn links_that_multiply_paths_end_the_walk() {
    let level = |at: usize| {
        [format!("../{at}/"), format!("../{at}/a -> ../{}", at + 1), format!("../{at}/b -> ../{}", at + 1)]
    };
    let entries: Vec<_> = (0..30).flat_map(level).collect();
    let entries: Vec<_> = entries.iter().map(String::as_str).chain(["../30/", "link -> ../0"]).collect();
    let message = Source::new(&entries).copy(&following(&[]), || ()).err().unwrap();
    assert!(message.contains("exceeds the limit of 10000 followed links"), "{message}");
}

#[test]
fn root_that_is_a_link_is_followed_only_if_the_user_has_named_it() {
    let dir = tempfile::tempdir().unwrap();
    let [folder, link, path] = ["folder", "link", "packed"].map(|name| dir.path().join(name));
    fs::create_dir(&folder).unwrap();
    symlink(&folder, &link).unwrap();
    let target = File::create(&path).unwrap();
    assert!(pack_with(&link, &Selection::default(), &target, &path, &mut |_| Ok(()), &mut |_, _| Ok(None)).is_err());
    assert!(pack(&link, &target, &path, &mut |_| Ok(())).is_ok());
}
