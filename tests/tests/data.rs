//! Saves and loads: what is stored, how it travels, and what comes back.

mod attributes;
mod bad_names;
mod bad_outputs;
mod bad_sources;
mod chain;
mod changed_blocks;
mod dead_clients;
mod holes;
mod images;
mod interrupted;
mod journal;
mod load_elsewhere;
mod patches;
mod pipes;
mod real_input;
mod replaced;
mod replication;
mod series;
mod single_files;
mod spool;
mod sqlite;
mod trees;
mod verification;
