//! Loops that fill and clean global storage.
//!
//! - [`reach`]: checks whether this node can reach it;
//! - [`archive`]: uploads versions; [`backup`]: uploads metadata backups;
//! - [`sweep`]: the only code that deletes versions from it.

pub mod archive;
pub mod backup;
pub mod reach;
pub mod sweep;
