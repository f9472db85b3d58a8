//! The simulated application: writes its state step by step, and crashes, hangs or exits.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use cairn_client_agent::machine::{Ended, Order};
use rustix::process::Signal;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::content::{Content, step_bytes};
use super::mount::Acknowledgements;
use super::site::Site;
use crate::invariants::lossless;

/// Exit code of an application that cannot use or write its state.
const FAILED: i32 = 3;
/// Longest start-up time, in milliseconds.
const START_MS_MAX: u64 = 300;
/// Longest delay between two steps, in milliseconds.
const STEP_MS_MAX: u64 = 1_500;
/// Longest time to write a step in place, in milliseconds.
const WRITE_MS_MAX: u64 = 700;
/// Longest time to write a step while keeping the file open, in milliseconds. Exceeds the interval between saves.
const LONG_WRITE_MS_MAX: u64 = 6_000;
/// The application requests a save after one step in this many, on average.
const REQUEST_EVERY: u64 = 10;
/// Latest time of a crash, in milliseconds.
const CRASH_MS_MAX: u64 = 40_000;

/// How an application writes its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteMode {
    /// Replaces the state with a complete new file.
    Renames,
    /// Appends each step in place, in two writes. A crash between them leaves a torn state.
    InPlace,
    /// Like `InPlace`, but slower, and the file stays open throughout.
    KeepsOpen,
    /// Like `KeepsOpen`, but the application drops a torn step when it starts, as a database does.
    Journal,
}

/// Settings shared by all applications of one name.
#[derive(Debug)]
pub(super) struct Behaviour {
    /// Write mode. `None` picks a random mode at each start.
    pub(super) mode: Option<WriteMode>,
    /// Whether the applications sync their writes to the disk. With `--sync`, their fsyncs go to the agent instead.
    pub(super) synced: bool,
    pub(super) acknowledgements: Acknowledgements,
    /// The completed writes. `None` if the scenario may lose the machine that has them.
    pub(super) must_survive: Option<RefCell<Vec<u64>>>,
    /// Once set, newly started applications do not crash, hang or exit on their own.
    pub(super) calm: Cell<bool>,
    pub(super) obstacle: Cell<Option<Obstacle>>,
}

/// A reason for which the applications on all machines fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// They fail with any state.
    BusyPort,
    /// They fail with any state that has this step.
    BadStep(u64),
    /// They begin a step in place, and keep writing it for ever.
    EndlessStep,
}

impl Behaviour {
    fn is_blocked(&self, content: &Content) -> bool {
        self.obstacle.get().is_some_and(|obstacle| match obstacle {
            Obstacle::BusyPort => true,
            Obstacle::EndlessStep => false,
            Obstacle::BadStep(step) => content.steps.contains(&step),
        })
    }

    /// Parses a state as these applications do. An empty file counts as torn, because a power failure can leave one.
    pub(super) fn read(&self, bytes: &[u8]) -> Content {
        let content = Content::read(bytes);
        Content { whole: content.whole && !bytes.is_empty() || self.mode == Some(WriteMode::Journal), ..content }
    }
}

/// The outcome that an application is assigned when it starts.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Lasts,
    Crashes,
    Fails,
    Hangs,
    /// Finishes its work and exits.
    Ends,
}

/// An application's reaction to a termination signal.
#[derive(Clone, Copy, Debug)]
enum OnSignal {
    /// Writes its last step.
    Finishes,
    /// Exits immediately, even in the middle of a step.
    Drops,
    Ignores,
}

/// A running application.
pub(super) struct Application {
    site: Rc<Site>,
    /// The number of this run among those on all machines.
    run: usize,
    mode: WriteMode,
    fate: Fate,
    on_signal: OnSignal,
}

impl Application {
    pub(super) fn new(site: Rc<Site>) -> Self {
        site.is_hung.set(false);
        let rng = &site.rng;
        let behaviour = &site.behaviour;
        let mode = rng.one_of([WriteMode::Renames, WriteMode::InPlace, WriteMode::KeepsOpen]);
        let fate = rng.one_of([
            Fate::Lasts,
            Fate::Lasts,
            Fate::Lasts,
            Fate::Crashes,
            Fate::Crashes,
            Fate::Fails,
            Fate::Hangs,
            Fate::Ends,
        ]);
        let on_signal = rng.one_of([OnSignal::Finishes, OnSignal::Finishes, OnSignal::Drops, OnSignal::Ignores]);
        let mode = behaviour.mode.unwrap_or(mode);
        let calm = behaviour.calm.get();
        let fate = if calm { Fate::Lasts } else { fate };
        let on_signal = if calm { OnSignal::Finishes } else { on_signal };
        tracing::info!(?mode, ?fate, ?on_signal, "application starting");
        if let Some(written) = &behaviour.must_survive
            && let Some(wrong) = lossless::violation(&site.machine.name, &site.content().steps, &written.borrow())
        {
            site.ledger.add_violation(wrong);
        }
        Self { run: behaviour.acknowledgements.began(&site), site, mode, fate, on_signal }
    }

    /// Runs until the application exits or a signal terminates it. Dropping the future kills it.
    pub(super) async fn run(self, mut signals: mpsc::UnboundedReceiver<i32>) -> Ended {
        let (ask, mut asked) = mpsc::unbounded_channel();
        let ended_by = async {
            while let Some(signal) = signals.recv().await {
                match self.on_signal {
                    OnSignal::Drops => return signal,
                    // The application may already have exited.
                    OnSignal::Finishes => drop(ask.send(())),
                    OnSignal::Ignores => {}
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            signal = ended_by => signalled(signal),
            ended = self.meet_fate() => ended,
            worked = self.work(&mut asked) => exited(if worked.is_ok() { 0 } else { FAILED }),
        }
    }

    async fn meet_fate(&self) -> Ended {
        let rng = &self.site.rng;
        sleep(Duration::from_millis(rng.below(CRASH_MS_MAX))).await;
        match self.fate {
            Fate::Crashes => return signalled(Signal::SEGV.as_raw()),
            Fate::Fails => return exited(FAILED),
            Fate::Hangs => self.site.is_hung.set(true),
            Fate::Lasts | Fate::Ends => {}
        }
        std::future::pending().await
    }

    /// Writes steps until the application is asked to exit or its work is done.
    async fn work(&self, asked: &mut mpsc::UnboundedReceiver<()>) -> io::Result<()> {
        let Site { rng, home, .. } = &*self.site;
        sleep(Duration::from_millis(rng.below(START_MS_MAX))).await;
        let mut content = self.site.content();
        if !content.whole {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if self.mode == WriteMode::Journal && home.read().is_some_and(|bytes| bytes != content.bytes()) {
            home.replace(self.site.now(), &content.bytes(), true)?;
        }
        let _open = matches!(self.mode, WriteMode::KeepsOpen | WriteMode::Journal).then(|| home.open());
        let done_after = rng.below(CRASH_MS_MAX / STEP_MS_MAX);
        for count in 0.. {
            if self.site.behaviour.is_blocked(&content) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let last = tokio::select! {
                biased;
                _ = asked.recv() => true,
                () = sleep(Duration::from_millis(rng.below(STEP_MS_MAX))) => false,
            };
            if self.site.is_hung.get() {
                std::future::pending::<()>().await;
            }
            if self.site.behaviour.obstacle.get() == Some(Obstacle::EndlessStep) {
                return self.write_endlessly().await;
            }
            self.write(&mut content).await?;
            if self.site.has_sync() {
                self.commit(&mut content).await?;
            }
            if rng.below(REQUEST_EVERY) == 0 {
                self.site.order(Order::Save);
            }
            if last || matches!(self.fate, Fate::Ends) && count >= done_after {
                break;
            }
        }
        Ok(())
    }

    async fn write_endlessly(&self) -> io::Result<()> {
        let _open = self.site.home.open();
        loop {
            self.site.home.append(self.site.now(), &[0], true)?;
            sleep(Duration::from_millis(WRITE_MS_MAX)).await;
        }
    }

    /// Syncs the last step. Sometimes a second thread writes and syncs another step meanwhile.
    async fn commit(&self, content: &mut Content) -> io::Result<()> {
        let fsync = async |step: Option<u64>| {
            self.site.fsyncs.wait().await;
            self.site.behaviour.acknowledgements.returned(&self.site, (step.unwrap_or_default(), self.run));
        };
        let first = fsync(content.steps.last().copied());
        let second = async {
            if self.site.rng.below(2) == 0 {
                self.write(content).await?;
                fsync(content.steps.last().copied()).await;
            }
            Ok(())
        };
        futures::join!(first, second).1
    }

    async fn write(&self, content: &mut Content) -> io::Result<()> {
        let step = self.site.rng.below(u64::MAX) + 1;
        content.steps.push(step);
        self.site.ledger.wrote(&self.site.machine.name, step);
        self.write_step(content, step).await?;
        self.site.ages.wrote(step, self.site.now());
        if let Some(written) = &self.site.behaviour.must_survive {
            written.borrow_mut().push(step);
        }
        Ok(())
    }

    async fn write_step(&self, content: &Content, step: u64) -> io::Result<()> {
        let Site { rng, home, behaviour, .. } = &*self.site;
        if self.mode == WriteMode::Renames {
            sleep(Duration::from_millis(rng.below(WRITE_MS_MAX))).await;
            return home.replace(self.site.now(), &content.bytes(), behaviour.synced);
        }
        let longest =
            if self.mode == WriteMode::KeepsOpen && rng.below(4) == 0 { LONG_WRITE_MS_MAX } else { WRITE_MS_MAX };
        let _open = home.open();
        let bytes = step_bytes(step);
        let (first, rest) = bytes.split_at(bytes.len() / 2);
        home.append(self.site.now(), first, behaviour.synced)?;
        sleep(Duration::from_millis(rng.below(longest))).await;
        home.append(self.site.now(), rest, behaviour.synced)
    }
}

fn exited(code: i32) -> Ended {
    Ended { code: Some(code), signal: None, left: 0 }
}

pub(super) fn signalled(signal: i32) -> Ended {
    Ended { code: None, signal: Some(signal), left: 0 }
}
