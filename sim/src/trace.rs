//! The events of a run, reduced to one hash and optionally printed.
//!
//! Only Cairn's own events are hashed, because those of libraries may contain real times and random ids.

use std::collections::{BTreeMap, HashMap};
use std::fmt::{self, Write as _};
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// The trace of this process. Clones share the same trace.
#[derive(Clone, Debug, Default)]
pub struct Trace(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    now_us: AtomicU64,
    hasher: Mutex<blake3::Hasher>,
    /// The machine of each runtime. turmoil's span has this too, but is recreated for each machine in each step.
    machines: Mutex<HashMap<runtime::Id, String>>,
    rejections: Mutex<BTreeMap<String, u64>>,
    print: bool,
}

impl Trace {
    /// Starts tracing this process, optionally printing every event to stderr.
    ///
    /// # Errors
    /// The process already has a subscriber.
    pub fn begin(print: bool) -> anyhow::Result<Self> {
        let trace = Self(Arc::new(Inner { print, ..Inner::default() }));
        let mut targets = Targets::new().with_target("cairn", Level::TRACE);
        if print {
            targets = targets.with_target("openraft", Level::INFO);
        }
        tracing_subscriber::registry().with(targets).with(trace.clone()).try_init()?;
        Ok(trace)
    }

    /// Attributes all further events of the current runtime to `machine`.
    pub fn here(&self, machine: &str) {
        if let Ok(runtime) = Handle::try_current() {
            self.machines().insert(runtime.id(), machine.to_owned());
        }
    }

    /// Sets the simulated time with which events are stamped. All events within a step get the same time.
    pub fn set_now(&self, now: Duration) {
        self.0.now_us.store(u64::try_from(now.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the number of rejections by kind. A rejection counts once for each machine that applied it.
    pub fn rejections(&self) -> BTreeMap<String, u64> {
        self.0.rejections.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the hash of all events so far.
    pub fn hash(&self) -> String {
        let hasher = self.0.hasher.lock().unwrap_or_else(PoisonError::into_inner);
        hasher.finalize().to_hex().as_str().chars().take(16).collect()
    }

    fn machines(&self) -> MutexGuard<'_, HashMap<runtime::Id, String>> {
        self.0.machines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Subscriber> Layer<S> for Trace {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let ours = metadata.target().starts_with("cairn");
        let now = self.0.now_us.load(Ordering::Relaxed);
        let mut text = Text::default();
        let _ = write!(text.0, "{:>10.3}ms", Duration::from_micros(now).as_secs_f64() * 1e3);
        if let Ok(runtime) = Handle::try_current()
            && let Some(machine) = self.machines().get(&runtime.id())
        {
            let _ = write!(text.0, " {machine}");
        }
        let _ = write!(text.0, " {} {}", metadata.level(), metadata.target());
        event.record(&mut text);
        text.0.push('\n');
        if metadata.target() == MACHINE {
            let mut kind = Kind::default();
            event.record(&mut kind);
            if let Some(kind) = kind.0 {
                *self.0.rejections.lock().unwrap_or_else(PoisonError::into_inner).entry(kind).or_default() += 1;
            }
        }
        if ours {
            self.0.hasher.lock().unwrap_or_else(PoisonError::into_inner).update(text.0.as_bytes());
        }
        if self.0.print {
            let _ = std::io::stderr().write_all(text.0.as_bytes());
        }
    }
}

/// The target under which a node's state machine logs its rejections.
const MACHINE: &str = "cairn_node::raft::machine";

/// The kind of a rejection: the name of its variant.
#[derive(Default)]
struct Kind(Option<String>);

impl Visit for Kind {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "rejection" {
            self.0 = Some(format!("{value:?}").chars().take_while(|c| c.is_alphanumeric()).collect());
        }
    }
}

#[derive(Default)]
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _ = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}
