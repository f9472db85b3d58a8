//! Benchmarks, and large numbers of bytes, connections and nodes.

mod bench;
mod connection_limit;
mod memory;
mod ten_nodes;
