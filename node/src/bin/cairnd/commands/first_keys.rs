//! The keys with which a node creates or joins a cluster.

use cairn_client_protocol::api::upgrade::Admitted;
use cairn_client_protocol::input::secret::{self, FILE_BYTES_MIN};
use cairn_client_protocol::key::local::OPERATOR_FILE;
use cairn_client_protocol::key::{self, Key, KeyError, Secret};
use cairn_client_protocol::tls::KeyPair;
use cairn_client_requests::backup::read_backup;
use cairn_client_requests::connection::dial::KeyConnect;
use cairn_node::cluster::keyring::Keyring;
use cairn_node::config::Config;
use cairn_store::disk::Disk;
use cairn_store::id::Incarnation;

use crate::data_dir::former::left_behind;
use crate::data_dir::{identity, local_keys};
use crate::failure::{DENIED, Failure};

impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Self {
        Self::new(error.message).exit(DENIED).hint(error.hint)
    }
}

/// The secrets that are derived from `cluster.secret_file`.
pub(crate) struct SharedSecret {
    cluster: Secret,
    invitation: Secret,
}

impl SharedSecret {
    /// Reads the file. Returns `None` if none is configured.
    pub(crate) fn read(config: &Config) -> Result<Option<Self>, Failure> {
        Ok(read_secret(config)?.map(|bytes| Self::derive(secret::material(&bytes))))
    }

    fn derive(material: &[u8]) -> Self {
        Self { cluster: Secret::derive(material, "cluster"), invitation: Secret::derive(material, "invitation") }
    }

    fn into_key(self) -> Key {
        Key { secret: self.invitation, cluster: KeyPair::of(&self.cluster).public(), endpoints: Vec::new() }
    }
}

/// Reads `cluster.secret_file`. Only an existing node may have a blank secret, which 0.2.0 accepted.
fn read_secret(config: &Config) -> Result<Option<Vec<u8>>, Failure> {
    let Some(path) = &config.secret_file else { return Ok(None) };
    let bytes = key::read_secret_file(path)?;
    let why = match secret::check_strength(&bytes) {
        _ if bytes.len() < FILE_BYTES_MIN => format!("has {} bytes, but needs {FILE_BYTES_MIN}", bytes.len()),
        Err(why) if secret::is_blank(&bytes) && matches!(identity(&config.dir), Ok(None)) => why,
        _ => return Ok(Some(bytes)),
    };
    let hint = "create it once with `(umask 077; head -c 32 /dev/urandom > FILE)`, and copy it to every node";
    Err(Failure::new(format!("{} {why}", path.display())).exit(DENIED).hint(hint))
}

/// Returns a warning if `cluster.secret_file` is easy to guess, or easy to copy wrongly.
fn secret_warning(config: &Config) -> Option<String> {
    let bytes = read_secret(config).ok()??;
    let path = config.secret_file.as_ref()?.display();
    if let Err(why) = secret::check_strength(&bytes) {
        return Some(format!(
            "cluster.secret_file: {path} {why}; anyone can guess it and join: run `cairn key rm secret-file` and \
             `cairn access rotate`, and remove the setting"
        ));
    }
    (secret::is_decorated(&bytes) && matches!(identity(&config.dir), Ok(None))).then(|| {
        format!(
            "cluster.secret_file: in a new cluster, the quotes, blanks or byte order mark in {path} become part of \
             the secret; copy the file unchanged to the other nodes"
        )
    })
}

/// Stores the keys of a new cluster, which is closed unless `listen.insecure` is set.
///
/// A recovered cluster keeps the keys of the lost one, so that clients still trust it. It is closed if that one was.
pub(crate) fn found(
    config: &Config,
    disk: &Disk,
    incarnation: Incarnation,
    shared: Option<SharedSecret>,
) -> Result<(), Failure> {
    let mut ring = Keyring::new(Secret::generate()?);
    if disk.has_former()? {
        ring = Keyring::read(disk)?.unwrap_or(ring);
        (ring.invitation, ring.pin_revision) = (None, 0);
        // The keyring may have been lost, or the node stopped before it had recorded the close.
        let metadata = || left_behind(&config.dir).and_then(|path| read_backup(&path).ok());
        ring.is_closed = ring.is_closed || metadata().is_some_and(|backup| backup.state.access.is_closed);
        if let Some(shared) = shared.filter(|_| ring.is_closed && ring.cluster.is_empty()) {
            ring.pin = Some(ring.add(shared.cluster));
        }
    } else if let Some(SharedSecret { cluster, invitation }) = shared {
        ring.pin = Some(ring.add(cluster));
        ring.invitation = Some(KeyPair::of(&invitation).public());
        ring.is_closed = true;
    } else {
        ring.is_closed = !config.listen.insecure;
    }
    if ring.is_closed && !ring.pin.is_some_and(|pin| ring.holds(pin)) {
        ring.pin = Some(ring.add(Secret::generate()?));
    }
    store(config, disk, &ring, incarnation)
}

/// Returns the keyring with which a node joins. It is durable before its keys are sent, so a retry sends the same.
pub(crate) fn prepare_join(disk: &Disk) -> Result<Keyring, Failure> {
    if let Some(ring) = Keyring::read(disk)? {
        return Ok(ring);
    }
    let ring = Keyring::new(Secret::generate()?);
    ring.write(disk)?;
    Ok(ring)
}

/// Stores the result of a join.
pub(crate) fn finish_join(
    config: &Config,
    disk: &Disk,
    mut ring: Keyring,
    incarnation: Incarnation,
    admitted: &Admitted,
) -> Result<(), Failure> {
    ring.is_closed = admitted.cluster_key.is_some();
    (ring.pin, ring.pin_revision) = (admitted.cluster_key, admitted.revision);
    (ring.cluster, ring.invitation) = (Vec::new(), None);
    store(config, disk, &ring, incarnation)
}

fn store(config: &Config, disk: &Disk, ring: &Keyring, incarnation: Incarnation) -> Result<(), Failure> {
    ring.write(disk)?;
    local_keys::write(config, ring, incarnation)?;
    if ring.is_closed {
        local_keys::protect(config)?;
    }
    Ok(())
}

/// Returns the keys to try for a join, in order.
///
/// A node that is a member, or was one before a recovery, can also use the operator key in its data directory. That
/// makes a join repeatable after its invitation has been used.
pub(crate) fn join_keys(config: &Config, token: Option<&Key>) -> Result<Vec<KeyConnect>, Failure> {
    let given = match (token, key::named_file()) {
        (Some(token), _) => vec![KeyConnect::Given(token.clone())],
        (None, Some(file)) => vec![KeyConnect::Given(Key::read(&file)?)],
        (None, None) => match read_secret(config)? {
            Some(bytes) => {
                let shared = secret::spellings(&bytes).into_iter().map(|material| SharedSecret::derive(&material));
                shared.map(SharedSecret::into_key).map(KeyConnect::Given).collect()
            }
            // Any host could answer a plain connection, and would get the copies of a closed cluster.
            None if Keyring::read(&Disk::unchecked(&config.dir))?.is_some_and(|ring| ring.is_closed) => {
                vec![KeyConnect::OnlyLocal]
            }
            None => vec![KeyConnect::Local],
        },
    };
    let own = Key::read(&config.dir.join(OPERATOR_FILE)).ok().map(KeyConnect::Given);
    Ok(given.into_iter().chain(own).collect())
}

/// Checks that the node in the data directory may listen on its addresses, and adds the warnings about them and
/// about its secret.
pub(crate) fn check_exposure(config: &mut Config) -> Result<(), Failure> {
    let is_closed = match (identity(&config.dir), Keyring::read(&Disk::unchecked(&config.dir))) {
        (Ok(Some(_)), Ok(ring)) => ring.is_some_and(|ring| ring.is_closed),
        // There is no node yet, or the start will fail for another reason.
        _ => !config.listen.insecure || config.secret_file.is_some(),
    };
    config.warnings.extend(secret_warning(config));
    if !is_closed {
        config.warnings.extend(config.allow_open()?);
    }
    Ok(())
}
