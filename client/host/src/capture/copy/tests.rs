//! Tests of staging files, directories and databases.

mod databases;

use std::future::Future;
use std::path::PathBuf;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use cairn_store::disk::SPOOL_MARK;
use cairn_store::id::Incarnation;
use tempfile::TempDir;

use super::*;

const ATTEMPTS_MAX: usize = 1000;

pub(super) struct World {
    dir: TempDir,
    spool: Spool,
}

impl World {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (path, incarnation) = (dir.path().join("spool"), Incarnation(uuid::Uuid::now_v7()));
        fs::create_dir(&path).unwrap();
        fs::write(path.join(SPOOL_MARK), format!("{incarnation}\n")).unwrap();
        let spool = Spool::recognise(&path, incarnation).unwrap().unwrap();
        Self { dir, spool }
    }

    /// Returns the state path.
    pub(super) fn state(&self) -> PathBuf {
        self.dir.path().join("state")
    }

    pub(super) async fn stage(&self) -> Result<Staged, Fault> {
        stage(&self.spool, Reserve::Kept, &self.state(), &Selection::default(), false).await
    }

    /// Stages the state once it has no writers. A child that another test is starting keeps this process's files open
    /// until it executes its program, also those that were just closed here.
    pub(super) async fn stage_closed(&self) -> Staged {
        for _ in 0..ATTEMPTS_MAX {
            match self.stage().await {
                Ok(staged) => return staged,
                Err(fault) => assert!(fault.to_string().ends_with("changed while it was saved"), "{fault}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("the state still has writers after {ATTEMPTS_MAX} attempts");
    }

    /// Returns the number of copies in the spool.
    fn spooled(&self) -> usize {
        fs::read_dir(self.spool.dir()).unwrap().count() - 1
    }
}

fn file_of(staged: &Staged) -> &Path {
    let Content::Spooled(spooled) = &staged.content else { panic!("a copy is in the spool") };
    spooled.path()
}

#[tokio::test]
async fn open_file_is_copied_only_if_it_may_be_open() {
    let world = World::new();
    let writer = File::create(world.state()).unwrap();
    fs::write(world.state(), "ten bytes.").unwrap();
    assert!(world.stage().await.is_err());
    let staged = stage(&world.spool, Reserve::Kept, &world.state(), &Selection::default(), true).await.unwrap();
    assert_eq!((staged.size, staged.kind), (10, Kind::File));
    assert_eq!(fs::read(file_of(&staged)).unwrap(), b"ten bytes.");
    drop((writer, staged));
    assert_eq!(world.spooled(), 0);
    assert_eq!(world.stage_closed().await.size, 10);
}

#[tokio::test]
async fn directory_is_staged_as_a_tree() {
    let world = World::new();
    fs::create_dir(world.state()).unwrap();
    fs::write(world.state().join("a"), "a").unwrap();
    let staged = world.stage_closed().await;
    assert_eq!(staged.kind, Kind::Tree);
    let packed = fs::read(file_of(&staged)).unwrap();
    assert_eq!(packed.len() as u64, staged.size);
    let writer = File::create(world.state().join("b")).unwrap();
    assert!(world.stage().await.is_err());
    drop((writer, staged));
    assert_eq!(world.spooled(), 0);
}

#[test]
fn cancelled_copy_leaves_nothing_in_the_spool() {
    let world = World::new();
    fs::write(world.state(), vec![7; 8 << 20]).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let _ = pin!(world.stage()).poll(&mut Context::from_waker(Waker::noop()));
    });
    // Dropping the runtime waits for blocking tasks that have started.
    drop(runtime);
    assert_eq!(world.spooled(), 0);
}

#[tokio::test]
async fn unreadable_state_is_an_error() {
    let world = World::new();
    assert!(world.stage().await.unwrap_err().to_string().contains("cannot read"));
    assert_eq!(world.spooled(), 0);
}

#[tokio::test]
async fn file_that_is_too_large_for_a_version_is_not_staged() {
    let world = World::new();
    File::create(world.state()).unwrap().set_len(cairn_store::segment::SIZE_MAX + 1).unwrap();
    let refusal = world.stage().await.unwrap_err().to_string();
    assert!(refusal.contains("a version can have at most"), "{refusal}");
}
