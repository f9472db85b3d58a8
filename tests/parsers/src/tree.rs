//! Fuzz target for unpacking a directory from a tar stream or an image.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use cairn_client_cut::write_image;
use cairn_client_files::tree::{Owner, image, pack, unpack};
use rustix::fs::{XattrFlags, setxattr};
use tempfile::TempDir;

use crate::{crc, one_of, scratch};

/// Limit for packing a tree again, in bytes. A huge sparse file would take too long to read.
const PACKED_BYTES_MAX: u64 = 1 << 24;

/// Size of an image, in bytes. The input is its start, and zeros follow.
const IMAGE_BYTES: u64 = 1 << 16;

/// An access control list with an entry for user 0, as Linux stores it.
const ACL: &[u8] = b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x05\0\0\0\0\0\x04\0\0\0\xff\xff\xff\xff\
    \x10\0\x05\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";

/// Unpacks `bytes`, both unchanged and with corrected header checksums.
pub fn run(bytes: &[u8]) {
    // The directory is deleted when the thread exits.
    thread_local!(static WORLD: World = World::new());
    WORLD.with(|world| run_in(world, bytes));
}

fn run_in(world: &World, bytes: &[u8]) {
    let corrected = if image::is_image(bytes) { bytes.to_vec() } else { crc::tar(bytes) };
    if corrected != bytes {
        world.unpack(bytes);
    }
    if !one_of(8, &corrected) {
        world.unpack(&corrected);
    } else if let Some(first) = world.packed(&corrected) {
        // The unpacked tree must survive being packed and unpacked again.
        let second = world.packed(&first);
        assert!(second.is_none_or(|second| second == first), "the same tree gives the same stream");
    }
}

/// A directory to unpack into, and a sibling directory that must not change.
struct World {
    dir: TempDir,
    /// Initial change times of the sibling directory and its file.
    before: [(i64, i64); 2],
}

impl World {
    fn new() -> Self {
        let dir = scratch();
        fs::create_dir(dir.path().join("outside")).unwrap();
        fs::write(dir.path().join("outside/secret"), "as it was").unwrap();
        let before = changes(dir.path());
        Self { dir, before }
    }

    /// Unpacks `stream`, checks that nothing outside the target changed, and deletes the target. Returns whether
    /// unpacking succeeded.
    fn unpack(&self, stream: &[u8]) -> bool {
        self.unpacked(stream, |_| ()).is_some()
    }

    /// Like `unpack`, but returns the unpacked directory as a new tar stream.
    fn packed(&self, stream: &[u8]) -> Option<Vec<u8>> {
        self.unpacked(stream, |target| self.pack(target)).flatten()
    }

    fn unpacked<T>(&self, mut stream: &[u8], inspect: impl FnOnce(&Path) -> T) -> Option<T> {
        let target = self.dir.path().join("target");
        fs::create_dir(&target).unwrap();
        let root: OwnedFd = File::open(&target).unwrap().into();
        let done = match image::is_image(stream) {
            true => image::unpack(&mut stream.chain(io::repeat(0)), IMAGE_BYTES, &root, &target, Owner::default())
                .map(drop),
            false => unpack(&mut stream, &root, &target),
        };
        self.assert_untouched();
        let inspected = done.ok().map(|()| inspect(&target));
        remove(&target);
        inspected
    }

    fn pack(&self, target: &Path) -> Option<Vec<u8>> {
        let path = self.dir.path().join("packed");
        let file = File::create(&path).unwrap();
        let done = pack(target, &file, &path, &mut |done| match done > PACKED_BYTES_MAX {
            true => Err(io::ErrorKind::FileTooLarge.into()),
            false => Ok(()),
        });
        let bytes = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        // Packing can fail: only root can read files that have no read permission.
        done.ok().map(|()| bytes)
    }

    fn assert_untouched(&self) {
        assert_eq!(changes(self.dir.path()), self.before, "something outside has changed");
        assert_eq!(names(self.dir.path()), ["outside", "target"]);
    }
}

/// Returns the change times outside the target. Any write, new link or new file there updates them.
fn changes(dir: &Path) -> [(i64, i64); 2] {
    [dir.join("outside/secret"), dir.join("outside")].map(|path| {
        let about = path.symlink_metadata().unwrap();
        (about.ctime(), about.ctime_nsec())
    })
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Removes a directory regardless of the permissions in it.
fn remove(dir: &Path) {
    if fs::remove_dir_all(dir).is_ok() {
        return;
    }
    open_up(dir);
    fs::remove_dir_all(dir).unwrap();
}

fn open_up(dir: &Path) {
    fs::set_permissions(dir, Permissions::from_mode(0o700)).unwrap();
    let below: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    below.iter().filter(|path| path.is_dir() && !path.is_symlink()).for_each(|path| open_up(path));
}

/// Returns the index of a small tree's image, without its unused cells.
fn index_of(tree: &Path) -> Vec<u8> {
    let (file, mut index) = (tempfile::tempfile().unwrap(), vec![0; 4096]);
    write_image(tree, &file).unwrap();
    file.read_exact_at(&mut index, 0).unwrap();
    while index.pop_if(|byte| *byte == 0).is_some() {}
    index
}

/// Returns small trees with one feature each, as tar streams and as images.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let made = |make: fn(&Path)| {
        let world = World::new();
        let tree = world.dir.path().join("tree");
        fs::create_dir(&tree).unwrap();
        make(&tree);
        // Times in whole seconds need no extended header records.
        let files = fs::read_dir(&tree).unwrap().map(|entry| entry.unwrap().path());
        let files = files.filter(|path| !path.is_symlink()).chain([tree.clone()]);
        files.for_each(|path| File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap());
        (world.pack(&tree).unwrap(), index_of(&tree))
    };
    let trees = [
        ("empty", made(|_| {})),
        ("folder", made(|tree| fs::create_dir(tree.join("a")).unwrap())),
        (
            "file",
            made(|tree| {
                fs::write(tree.join("f"), "data").unwrap();
                fs::set_permissions(tree.join("f"), Permissions::from_mode(0o640)).unwrap();
            }),
        ),
        (
            "hard-link",
            made(|tree| {
                fs::write(tree.join("f"), "").unwrap();
                fs::hard_link(tree.join("f"), tree.join("g")).unwrap();
            }),
        ),
        (
            "attributes",
            made(|tree| {
                fs::write(tree.join("f"), "").unwrap();
                // A file system without extended attributes gives a plainer seed.
                let _ = setxattr(tree.join("f"), "user.a", b"value", XattrFlags::empty());
                let _ = setxattr(tree, "system.posix_acl_default", ACL, XattrFlags::empty());
            }),
        ),
        ("link", made(|tree| symlink("a/file", tree.join("l")).unwrap())),
        ("long-name", made(|tree| fs::write(tree.join("n".repeat(120)), "").unwrap())),
        ("long-target", made(|tree| symlink("t".repeat(120), tree.join("l")).unwrap())),
        ("sparse", made(|tree| File::create(tree.join("s")).unwrap().write_all_at(b"end", 300_000).unwrap())),
    ];
    trees
        .into_iter()
        .flat_map(|(name, (tar, index))| [(name.into(), tar), (format!("image-{name}"), index)])
        .collect()
}
