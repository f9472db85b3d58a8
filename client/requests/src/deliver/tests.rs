//! Tests of a copy that changes while it is read, and of cancelled deliveries.

use std::os::unix::fs::FileExt;

use cairn_client_protocol::request_id;
use cairn_store::digest::Digest;
use cairn_store::disk::SPOOL_MARK;
use cairn_store::id::CopyId;
use uuid::Uuid;

use super::*;

/// A sink that corrupts the last byte of the copy when it receives the first block.
struct Spoiler {
    copy: File,
    last: u64,
    got: Vec<u8>,
}

impl Write for Spoiler {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.copy.write_all_at(b"x", self.last)?;
        self.got.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes `bytes` as a copy on a local node in `dir`, and returns its delivery to a stream.
fn delivery(dir: &Path, bytes: &[u8]) -> Delivery {
    let incarnation = Incarnation(Uuid::now_v7());
    fs::write(dir.join(SPOOL_MARK), incarnation.to_string()).unwrap();
    let path = dir.join("copy");
    fs::write(&path, bytes).unwrap();
    let size = bytes.len() as u64;
    let copy = CopyId(Uuid::now_v7());
    Delivery {
        name: "jobs/one".parse().unwrap(),
        version: Version(1),
        kind: Kind::File,
        wanted: Wanted { request: request_id::new_id(), copy, size, digest: Digest::of(bytes) },
        range: Range::all(size),
        ranged: false,
        path,
        data: "127.0.0.1:0".into(),
        incarnation,
        stale: false,
        output: Output::stream(io::sink()),
        replaced: Replaced::default(),
        permissions: Permissions::default(),
        in_place: None,
        pages: Arc::default(),
        observer: None,
    }
}

#[test]
fn block_that_changes_after_verification_is_not_streamed() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = vec![7; 2 * BLOCK_BYTES + 5];
    let delivery = delivery(dir.path(), &bytes);
    let (path, size) = (&delivery.path, delivery.wanted.size);
    let (source, stop) = (File::open(path).unwrap(), AtomicBool::new(false));
    let mut whole = Vec::new();
    assert!(delivery.stream(&source, &mut whole, &stop).is_ok());
    assert!(whole == bytes);

    let copy = File::options().write(true).open(path).unwrap();
    let mut sink = Spoiler { copy, last: size - 1, got: Vec::new() };
    let result = delivery.stream(&source, &mut sink, &stop).map_err(Undelivered::into_fault);
    assert_eq!(result.unwrap_err().code(), "corrupt");
    assert!(sink.got == bytes[..2 * BLOCK_BYTES]);
}

/// Returns the content of a version of each kind.
fn contents() -> [(Kind, Vec<u8>); 2] {
    let dir = tempfile::tempdir().unwrap();
    let (tree, packed) = (dir.path().join("tree"), dir.path().join("packed"));
    fs::create_dir(&tree).unwrap();
    cairn_client_files::tree::pack(&tree, &File::create(&packed).unwrap(), &packed, &mut |_| Ok(())).unwrap();
    [(Kind::File, b"new".to_vec()), (Kind::Tree, fs::read(packed).unwrap())]
}

/// Asserts that `deliver` is cancelled, and leaves the directory of an existing output unchanged.
#[track_caller]
fn assert_cancelled(link: bool, deliver: impl FnOnce(Output) -> Result<(), Fault>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    fs::write(&path, "old").unwrap();
    let fault = deliver(Output::File { path: path.clone(), force: true, link }).unwrap_err();
    assert_eq!(fault.to_string(), "the load was cancelled");
    assert_eq!(fs::read(&path).unwrap(), b"old");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn local_delivery_that_is_cancelled_after_its_last_block_publishes_nothing() {
    for (kind, bytes) in contents() {
        let node = tempfile::tempdir().unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopper = Arc::clone(&stop);
        let observer: Observer = Arc::new(move |step| stopper.store(step.done == step.total, Ordering::Relaxed));
        assert_cancelled(false, |output| {
            let delivery = Delivery { kind, output, observer: Some(observer), ..delivery(node.path(), &bytes) };
            delivery.deliver_local(&stop).map(drop).map_err(Undelivered::into_fault)
        });
    }
}

#[test]
fn cancelled_delivery_publishes_no_link() {
    let node = tempfile::tempdir().unwrap();
    assert_cancelled(true, |output| {
        let delivery = Delivery { output, ..delivery(node.path(), b"new") };
        delivery.deliver_local(&AtomicBool::new(true)).map(drop).map_err(Undelivered::into_fault)
    });
}

#[test]
fn remote_delivery_that_is_cancelled_after_its_last_block_publishes_nothing() {
    for (kind, bytes) in contents() {
        let (blocks, waiting) = mpsc::channel(BLOCKS_WAITING_MAX);
        let shape = Shape::new(Range::all(bytes.len() as u64));
        blocks.try_send(bytes).unwrap();
        blocks.try_send(Vec::new()).unwrap();
        let stop = AtomicBool::new(true);
        assert_cancelled(false, |output| {
            write(&output, &Replaced::default(), &Permissions::default(), kind, &shape, waiting, &stop).map(drop)
        });
    }
}
