//! Tests of whole operations, against a store in memory.
//!
//! - `memory`: that store; `machine`: a writer with its local state;
//! - `layout`: one writer; `damage`: lost objects and secrets; `rivals`: two writers and a faulty store.

mod damage;
mod layout;
mod machine;
mod memory;
mod rivals;
