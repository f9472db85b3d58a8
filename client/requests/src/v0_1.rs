//! The methods that release 0.1.0 offered on `Client`, and their options. Cairn itself does not use them.

pub mod dial;
pub mod save;
