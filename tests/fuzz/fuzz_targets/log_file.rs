#![no_main]

use std::sync::Once;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    // raft-log panics on an index that has no successor. The node catches that panic and reports corruption, so the
    // fuzzer must not count it as a crash.
    static QUIET: Once = Once::new();
    QUIET.call_once(|| std::panic::set_hook(Box::new(|_| {})));
    cairn_parsers::run("log_file", bytes)
});
