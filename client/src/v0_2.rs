//! The hidden paths under which releases 0.2.0 and 0.3.0 offered the modules of 0.1.0, and which the compiler suggested
//! to their users. Cairn itself does not use them.

pub use cairn_client_files as files;
pub use cairn_client_protocol::{self as protocol, input};
pub use cairn_client_requests::{self as requests, connection};
#[cfg(feature = "views")]
pub use cairn_client_views as views;
