//! The dialogue with the user.
//!
//! - `globals`: the options of every command; `save_args`: those of every save; `values`: shared parsers;
//! - `destination`: checks output paths; `programs`: locates `cairnd` and other executables;
//! - `output`: writes a result to stdout or stderr; `report`: errors, with their hints and exit codes;
//! - `progress`: the progress bar; `waiting`: the notice shown while no node replies;
//! - `streams`: keeps escape codes from the terminal; `standalone`: the wording for a user without a cluster;
//! - `confirm`: asks before irreversible actions; `interruptions`: signals that end a command;
//! - `channel`: takes the place of the terminal in `cairn serve`.

pub mod channel;
pub mod confirm;
pub mod destination;
pub mod globals;
pub mod interruptions;
pub mod output;
pub mod programs;
pub mod progress;
pub mod report;
pub mod save_args;
pub mod standalone;
pub mod streams;
pub mod values;
pub mod waiting;
