//! Tests of owners, extended attributes and access control lists.

use std::collections::BTreeMap;
use std::os::unix::fs::lchown;

use rustix::fs::{Uid, XattrFlags, getxattr, setxattr};
use rustix::process::geteuid;

use super::*;
use crate::tree::accounts::Class;
use crate::tree::appendix::Appendix;

const ACCESS: &str = "system.posix_acl_access";
const DEFAULT: &str = "system.posix_acl_default";

/// Returns `is_met`, and reports the test as skipped if it is false.
fn needs(what: &str, is_met: bool) -> bool {
    if !is_met {
        cairn_skip::skipped(format!("needs {what}"));
    }
    is_met
}

fn is_root() -> bool {
    needs("root", geteuid().is_root())
}

fn has_attributes() -> bool {
    let probe = tempfile::tempdir().unwrap();
    let set = |name: &str, value: &[u8]| setxattr(probe.path(), name, value, XattrFlags::empty()).is_ok();
    needs("a file system with extended attributes and ACLs", set("user.a", b"") && set(ACCESS, &acl(4321, 7)))
}

fn set(path: &Path, name: &str, value: &[u8]) {
    setxattr(path, name, value, XattrFlags::empty()).unwrap();
}

fn get(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 4096];
    getxattr(path, name, &mut value).ok().map(|length| value[..length].to_vec())
}

/// Returns a list that gives the owner and `user` these permissions, and nobody else any.
fn acl(user: u32, permissions: u16) -> Vec<u8> {
    let none = u32::MAX;
    let entries: [(u16, u16, u32); 5] =
        [(1, permissions, none), (2, permissions, user), (4, 0, none), (16, permissions, none), (32, 0, none)];
    let bytes =
        |(tag, bits, id): (u16, u16, u32)| [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat();
    [vec![2, 0, 0, 0], entries.map(bytes).concat()].concat()
}

fn extended(values: &[(&str, &[u8])]) -> Extended {
    let values = values.iter().map(|(name, value)| (name.as_bytes().to_vec(), value.to_vec()));
    Extended { values: values.collect(), names: BTreeMap::new() }
}

fn with_appendix(stream: Stream, path: &str, extended: &Extended) -> Vec<u8> {
    let (mut stream, mut appendix) = (stream.end(), Appendix::default());
    appendix.add(path.as_bytes(), extended).unwrap();
    appendix.write_to(&mut stream).unwrap();
    stream
}

fn owner_of(path: &Path) -> (u32, u32) {
    let there = path.symlink_metadata().unwrap();
    (there.uid(), there.gid())
}

fn mode_of(path: &Path) -> u32 {
    path.metadata().unwrap().mode() & 0o7777
}

/// Creates a tree whose read-only entries have attributes, and returns its stream.
fn packed_with_attributes(world: &World) -> Vec<u8> {
    let source = tempfile::tempdir().unwrap();
    let (folder, file) = (source.path().join("a"), source.path().join("a/file"));
    fs::create_dir(&folder).unwrap();
    fs::write(&file, "data").unwrap();
    for path in [source.path(), &folder, &file] {
        set(path, "user.binary", b"\n\0\xff");
        set(path, "user.long", &[7; 1000]);
        set(path, "user.cairn.loaded", b"not content");
        set(path, ACCESS, &acl(4321, 5));
    }
    set(&folder, DEFAULT, &acl(4322, 6));
    let stream = world.packed(source.path()).unwrap();
    remove(source.path()).unwrap();
    stream
}

#[track_caller]
fn assert_attributes(root: &Path) {
    for path in [root.to_owned(), root.join("a"), root.join("a/file")] {
        assert_eq!(get(&path, "user.binary").unwrap(), b"\n\0\xff");
        assert_eq!(get(&path, "user.long").unwrap(), [7; 1000]);
        assert_eq!((get(&path, ACCESS), get(&path, "user.cairn.loaded")), (Some(acl(4321, 5)), None));
        assert_eq!(mode_of(&path), 0o550);
    }
    assert_eq!(get(&root.join("a"), DEFAULT), Some(acl(4322, 6)));
}

#[test]
fn extended_attributes_and_acls_round_trip() {
    if !has_attributes() {
        return;
    }
    let world = World::new();
    let stream = packed_with_attributes(&world);
    world.unpack(&stream).unwrap();
    assert_attributes(&world.target());
    assert!(world.packed(&world.target()).unwrap() == stream);
    remove(&world.target()).unwrap();
}

#[test]
fn other_user_than_root_gets_the_attributes_but_not_the_owner() {
    if !is_root() || !has_attributes() {
        return;
    }
    let world = World::new();
    let stream = packed_with_attributes(&world);
    chown(world.target(), Some(4000), None).unwrap();
    let root: OwnedFd = File::open(world.target()).unwrap().into();
    let as_user = std::thread::spawn(move || {
        rustix::thread::set_thread_uid(Uid::from_raw(4000)).unwrap();
        assert!("4001".parse::<Owner>().unwrap_err().contains("only root"));
        unpack(&mut &stream[..], &root, Path::new("target"))
    });
    as_user.join().unwrap().unwrap();
    assert_attributes(&world.target());
    assert_eq!(owner_of(&world.target().join("a/file")).0, 4000);
}

#[test]
fn owners_round_trip_unless_the_caller_chooses_one() {
    if !is_root() {
        return;
    }
    let source = tempfile::tempdir().unwrap();
    fs::write(source.path().join("file"), "").unwrap();
    symlink("../outside/secret", source.path().join("link")).unwrap();
    // The last number does not fit into the octal field of a header.
    let owners = [("", (4001, 4002)), ("file", (4003, 0)), ("link", (4_000_000_000, 4004))];
    for (name, (user, group)) in owners {
        lchown(source.path().join(name), Some(user), Some(group)).unwrap();
    }
    for (chosen, user, group) in
        [("", None, None), ("7", Some(7), None), (":8", None, Some(8)), ("7:8", Some(7), Some(8))]
    {
        let world = World::new();
        let (stream, root) = (world.packed(source.path()).unwrap(), File::open(world.target()).unwrap());
        unpack_as(&mut &stream[..], &root.into(), &world.target(), chosen.parse().unwrap_or_default()).unwrap();
        for (name, saved) in owners {
            let expected = (user.unwrap_or(saved.0), group.unwrap_or(saved.1));
            assert_eq!(owner_of(&world.target().join(name)), expected, "{name:?} with {chosen:?}");
        }
        assert_eq!(owner_of(&world.dir.path().join("outside/secret")).0, 0);
    }
}

#[test]
fn files_of_a_container_keep_the_saved_number() {
    if !is_root() || !has_attributes() {
        return;
    }
    let root = |id| Account { id, name: Some("root".into()) };
    let mut list = extended(&[(ACCESS, &acl(4003, 6))]);
    list.names.insert((Class::User, 4003), "root".into());
    let saved = Attributes { mode: 0o660, owner: Some((root(4001), root(4002))), extended: list };
    let world = World::new();
    let path = world.dir.path().join("file");
    let file = File::create(&path).unwrap();
    Restorer::new(Owner::default().keeping_numbers()).apply(&file, &path, &saved).unwrap();
    assert_eq!((owner_of(&path), get(&path, ACCESS)), ((4001, 4002), Some(acl(4003, 6))));
}

#[test]
fn known_name_wins_over_the_saved_number() {
    if !is_root() || !has_attributes() {
        return;
    }
    let mut header = Header::new_gnu();
    header.set_mode(0o600);
    header.set_size(0);
    header.set_uid(4001);
    header.set_username("root").unwrap();
    header.set_gid(4002);
    header.set_groupname("no such group").unwrap();
    let mut stream = Stream::new();
    stream.0.append_data(&mut header, "file", &b""[..]).unwrap();
    let mut list = extended(&[(ACCESS, &acl(4003, 6))]);
    list.names.insert((Class::User, 4003), "root".into());
    let world = World::new();
    world.unpack(&with_appendix(stream, "file", &list)).unwrap();
    let file = world.target().join("file");
    assert_eq!((owner_of(&file), get(&file, ACCESS)), ((0, 4002), Some(acl(0, 6))));
    let again = world.packed(&world.target()).unwrap();
    let mut archive = tar::Archive::new(&again[..]);
    assert_eq!(archive.entries().unwrap().last().unwrap().unwrap().header().username().unwrap(), Some("root"));
}

#[test]
fn privileges_are_neither_saved_nor_restored() {
    if !is_root() || !has_attributes() {
        return;
    }
    let capability = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let privileges: [(&str, &[u8]); 2] = [("security.capability", &capability), ("trusted.a", b"y")];
    let mut header = Header::new_gnu();
    header.set_mode(0o6755);
    header.set_size(0);
    let mut stream = Stream::new();
    stream.0.append_data(&mut header, "file", &b""[..]).unwrap();
    let world = World::new();
    let saved = extended(&[privileges[0], privileges[1], ("user.a", b"y")]);
    world.unpack(&with_appendix(stream, "file", &saved)).unwrap();
    let file = world.target().join("file");
    assert_eq!((mode_of(&file), get(&file, "user.a")), (0o755, Some(b"y".to_vec())));
    let before = world.packed(&world.target()).unwrap();
    for (name, value) in privileges {
        assert_eq!(get(&file, name), None, "{name}");
        set(&file, name, value);
    }
    assert!(world.packed(&world.target()).unwrap() == before);
}

#[test]
fn refused_acl_gives_a_warning_and_no_access_to_the_group() {
    let file = tempfile::NamedTempFile::new().unwrap();
    // Every file system refuses an entry without a user.
    let saved = Attributes { mode: 0o660, owner: None, extended: extended(&[(ACCESS, &acl(u32::MAX, 6))]) };
    let mut restorer = Restorer::new(Owner::default());
    restorer.apply(&file, Path::new("shared"), &saved).unwrap();
    assert_eq!(mode_of(file.path()), 0o600);
    let warnings: Vec<_> = restorer.warnings().collect();
    assert!(matches!(&warnings[..], [only] if only.contains("ACLs of shared: ")), "{warnings:?}");
}

#[test]
fn appendix_reaches_nothing_outside_the_tree() {
    for path in ["../outside/secret", "to-file", "to-folder", "to-folder/secret", "./", "missing"] {
        let stream = Stream::new().add(Symlink, "to-file", "../outside/secret", b"");
        let stream = stream.add(Symlink, "to-folder", "../outside", b"");
        let world = World::new();
        world.unpack(&with_appendix(stream, path, &extended(&[("user.a", b"y")]))).unwrap_err();
        for name in ["outside", "outside/secret"] {
            assert_eq!(get(&world.dir.path().join(name), "user.a"), None, "{path}");
        }
    }
}

#[test]
fn appendix_keeps_its_bytes_and_must_be_complete() {
    let mut saved = extended(&[("user.a", b"y")]);
    saved.names.insert((Class::Group, 300), "g".into());
    let start = || Stream::new().add(Regular, "f", "", b"");
    let (tar, whole) = (start().end().len(), with_appendix(start(), "f", &saved));
    let golden = b"cairn attributes 1\n\x01\x01f\x01\x06user.a\x01y\x01\x01\xfb\x2c\x01\x01g\x00";
    assert_eq!((&whole[tar..tar + golden.len()], whole.len()), (&golden[..], tar + 512));
    for length in 19..golden.len() {
        assert!(World::new().unpack(&whole[..tar + length]).unwrap_err().contains("truncated"), "{length}");
    }
}

#[test]
fn fingerprint_covers_attributes_but_not_sockets() {
    if !has_attributes() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    Fingerprint::record(dir.path(), &File::open(dir.path()).unwrap().into()).unwrap();
    std::os::unix::net::UnixListener::bind(dir.path().join("socket")).unwrap();
    assert!(is_as_loaded(dir.path(), &Selection::default()));
    let assert_noticed = |change: &dyn Fn()| {
        let before = Fingerprint::of(dir.path()).unwrap();
        change();
        assert!(Fingerprint::of(dir.path()).unwrap() != before && !is_as_loaded(dir.path(), &Selection::default()));
    };
    assert_noticed(&|| fs::set_permissions(&file, fs::Permissions::from_mode(0o700)).unwrap());
    assert_noticed(&|| set(&file, "user.a", b"y"));
    if is_root() {
        assert_noticed(&|| chown(&file, Some(4001), None).unwrap());
    }
}
