//! Failover agents on simulated machines. They run the driver and the state machine of `cairn run`.
//!
//! ```text
//! site ──restarts──► cairn_client_agent::driver ──► host ──► guard ──► application
//!                                                      └────► home: the state and its mark, on the machine's disk
//! ```
//!
//! - [`Deployment`]: one application, with an agent on each of several machines;
//! - [`BucketDeployment`]: the same with `--to`; `session`: takes and releases its history; `uploads`: checks that history;
//! - [`Site`]: the agent of one machine. A scenario can kill it, suspend it for a given time, or ask it to exit;
//! - `host`: the driver's `Host`; `capture`: its copies and cuts; `guard`: stops the application as R5 requires;
//! - `application`: writes its state in one of several modes, and crashes, hangs or exits; `content`: that state;
//! - `mount`: the fsyncs of `--sync`, and the check that none is lost; `commit_log`: their records;
//! - `operator`: moves the application, rolls it back, and sets its rules; [`Hands`]: changes the files
//!   of its machines, and their `node_disk`;
//! - `ledger`: records what the agents did and reported, and checks it; `ages`: the same for their unsaved ages.

mod ages;
mod application;
mod bucket;
mod capture;
mod commit_log;
mod content;
mod deployment;
mod guard;
mod hands;
mod home;
mod host;
mod ledger;
mod mount;
mod node_disk;
mod operator;
mod pause;
mod session;
mod site;
mod supervisor;
mod uploads;

pub use application::Obstacle;
pub use bucket::BucketDeployment;
pub use deployment::Deployment;
pub use hands::Hands;
pub use site::{Site, SpoolSpace};
