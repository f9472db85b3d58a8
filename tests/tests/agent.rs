//! The failover agent, `cairn run`.

mod apps;
mod attributes;
mod bad_agents;
mod cgroups;
mod evidence;
mod failover;
mod freezes;
mod given_files;
mod hooks;
mod mount;
mod moves;
mod other_writers;
mod own_node;
mod partial_states;
mod patches;
mod pauses;
mod safety_pins;
mod scrub;
mod serving;
mod state_origin;
mod state_paths;
mod stops;
mod unsaved;
mod witness;
