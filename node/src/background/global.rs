//! Loops that fill and clean global storage.
//!
//! - [`reach`]: checks whether this node can reach it;
//! - [`archive`]: uploads versions; [`backup`]: uploads metadata backups;
//! - [`finish`]: waits for the uploads before the node stops;
//! - [`sweep`]: the only code that deletes versions from it.

pub mod archive;
pub mod backup;
pub mod finish;
pub mod reach;
pub mod sweep;
