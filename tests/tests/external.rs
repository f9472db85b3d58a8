//! Cairn beside other people's programs and in their surroundings.

mod containers;
mod file_systems;
mod kubernetes;
mod ocf;
mod page;
mod primary;
mod programs;
mod prometheus;
mod systemd;
