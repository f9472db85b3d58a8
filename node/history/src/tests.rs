//! Tests of whole operations, against a store in memory.
//!
//! - `memory`: that store; `machine`: a writer with its local state;
//! - `probes`: the check of the store;
//! - `layout`: one writer; `damage`: lost objects and secrets; `old_heads`: heads that are put back;
//! - `rivals`: two writers and a faulty store; `safety`: the limit on safety pins; `aliases`: second names;
//! - `pins`: users' pins, and their repair.

mod aliases;
mod damage;
mod layout;
pub(crate) mod machine;
mod memory;
mod old_heads;
mod pins;
mod probes;
mod rivals;
mod safety;
mod slow_line;
