//! The limit on open file descriptors, and the number of clients that it allows.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for files and for connections between members. The log must always be able to open a new
/// file.
const RESERVED: u64 = 512;
/// Number of listeners that accept clients: three ports and the Unix socket.
const LISTENERS: u64 = 4;
/// Minimum number of clients per listener, however low the limit is.
const CLIENTS_MIN: u64 = 16;

/// Raises the soft limit to the hard limit. Returns the number of client connections to allow per listener: `wanted`,
/// or fewer if the limit is too low.
pub(crate) fn raise(wanted: usize) -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    // `None` means unlimited.
    let Some(now) = (if raised.is_ok() { maximum } else { current }) else { return wanted };
    let clients = clients_at(now);
    if clients >= wanted {
        return wanted;
    }
    tracing::warn!(
        "only {now} files can be open at a time: each port accepts {clients} clients instead of {wanted}; \
         raise the limit (LimitNOFILE of a systemd unit, `ulimit -Hn` of a shell)"
    );
    clients
}

fn clients_at(descriptors: u64) -> usize {
    let clients = (descriptors.saturating_sub(RESERVED) / LISTENERS).max(CLIENTS_MIN);
    usize::try_from(clients).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_to_the_log() {
        assert_eq!([256, 1024, 65_536].map(clients_at), [16, 128, 16_256]);
    }
}
