//! `cairn claim`, `cairn renew`, `cairn release`

pub(crate) mod args;
pub(crate) mod claim;
pub(crate) mod release;
pub(crate) mod renew;
