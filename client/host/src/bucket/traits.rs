//! The warnings about a store that works, but costs or risks more than its user may expect.

use cairn_client_protocol::api::history::StoreTraits;

const VERSIONED: &str = "the bucket is versioned, so it keeps every replaced head and deleted object: unless it has one, \
    add a lifecycle rule with NoncurrentVersionExpiration and ExpiredObjectDeleteMarker; see \
    docs/providers.md#versioned-buckets";
const UNCONDITIONAL: &str = "with conditional_put=disabled, nothing keeps two machines apart: if a second one starts, both \
    may run, and saved versions may be lost; stop this machine before you start another";
const UNFENCED: &str = "unfenced: with conditional_put=disabled, --standby cannot keep two machines apart: both programs \
    may run, and saved versions may be lost; use a store with conditional writes";

/// Returns the warnings for a command that writes to a store.
pub fn store_warnings(traits: StoreTraits, has_standby: bool) -> impl Iterator<Item = &'static str> {
    let unconditional = if has_standby { UNFENCED } else { UNCONDITIONAL };
    [traits.skips_conditions.then_some(unconditional), traits.is_versioned.then_some(VERSIONED)].into_iter().flatten()
}
