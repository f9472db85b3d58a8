//! Loops that fill and clean global storage.
//!
//! - [`reach`]: checks whether this node can reach it;
//! - [`archive`]: uploads whole versions; [`histories`]: starts the uploads of patches;
//! - [`backup`]: uploads metadata backups; [`look_up`]: finds the versions that only a history has;
//! - [`sweep`]: the only code that deletes whole versions from it.

pub mod archive;
pub mod backup;
pub mod histories;
pub mod look_up;
pub mod reach;
pub mod sweep;
