//! Small services that every part of a node uses.
//!
//! - [`limits`]: limits, time-outs and intervals; [`space`]: the latest measurement of free disk space;
//! - [`jobs`]: work that outlives its request; [`stop`]: shutdown and faults; [`metrics`]: counters;
//! - [`turns`]: a lock for each name or segment; [`repeats`]: keeps frequent events out of the logs;
//! - `together`: one expensive answer for concurrent requests.

pub mod jobs;
pub mod limits;
pub mod metrics;
pub mod repeats;
pub mod space;
pub mod stop;
pub(crate) mod together;
pub mod turns;
