//! The place to which an agent saves.

use cairn_client_host::bucket::Store;
use cairn_client_host::local_node::Home;
use cairn_client_requests::connection::Client;

pub(super) enum Target {
    Cluster { home: Box<Home>, client: Client },
    Bucket(Store),
}
