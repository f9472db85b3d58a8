//! The promises to earlier releases, and upgrades.

mod data_dir;
mod images;
mod interfaces;
mod released_data;
mod rolling;
mod upgrade;
