//! The requests that manage a cluster's keys, one method each.

use std::time::Duration;

use cairn_client_protocol::api::access::{
    Access, AddKey, Close, IsClosed, Issued, KeyInfo, RemoveKey, RenewKey, RestoreKeys, Rotate, ShowAccess,
};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::key::{Key, Secret};
use cairn_client_protocol::tls::KeyPair;
use cairn_store::access::{KeyName, Rights};
use cairn_store::meta::Backup;

use crate::connection::Client;

impl Client {
    /// Draws a secret and registers its public key. Returns the only copy of the secret.
    pub async fn add_key(
        &self,
        name: KeyName,
        rights: Rights,
        span: Option<Duration>,
    ) -> Result<(Key, KeyInfo), Error> {
        let secret = draw()?;
        let (key, wait) = (KeyPair::of(&secret).public(), self.wait_in_all());
        let request = AddKey { request: self.new_request(), name, key, rights, span, is_invitation: false, wait };
        Ok(hand_out(secret, self.send(&request).await?))
    }

    /// Creates a key with which one node can join within `span`.
    pub async fn invite(&self, span: Duration) -> Result<(Key, KeyInfo), Error> {
        let secret = draw()?;
        let (key, wait) = (KeyPair::of(&secret).public(), self.wait_in_all());
        let name = format!("invitation-{}", key.fingerprint()).parse::<KeyName>();
        let name = name.map_err(|error| Error::new(Code::Internal, error.to_string()))?;
        let (rights, span) = (Rights::to_join(), Some(span));
        let request = AddKey { request: self.new_request(), name, key, rights, span, is_invitation: true, wait };
        Ok(hand_out(secret, self.send(&request).await?))
    }

    /// Replaces a key. The old one stays valid for `grace`. Without `span`, the new one gets the same lifetime.
    pub async fn renew_key(
        &self,
        name: KeyName,
        span: Option<Duration>,
        grace: Duration,
    ) -> Result<(Key, KeyInfo), Error> {
        let secret = draw()?;
        let (key, wait) = (KeyPair::of(&secret).public(), self.wait_in_all());
        let request = RenewKey { request: self.new_request(), name, key, span, grace, wait };
        Ok(hand_out(secret, self.send(&request).await?))
    }

    /// Removes a key, and any predecessor that is in its grace period.
    pub async fn remove_key(&self, name: KeyName) -> Result<(), Error> {
        self.send(&RemoveKey { request: self.new_request(), name, wait: self.wait_in_all() }).await
    }

    /// Returns the cluster's keys, and the callers that have none.
    pub async fn access(&self) -> Result<Access, Error> {
        self.send(&ShowAccess { wait: self.wait() }).await
    }

    /// Closes the cluster to callers without a key, permanently.
    pub async fn close(&self) -> Result<Access, Error> {
        self.send(&Close { wait: self.wait_in_all() }).await
    }

    /// Gives the cluster a new key. Existing key files keep working, but trust the old key until they are renewed.
    pub async fn rotate(&self) -> Result<Access, Error> {
        self.send(&Rotate { request: self.new_request(), wait: self.wait_in_all() }).await
    }

    /// Returns whether the node that replies refuses callers without a key.
    pub async fn is_closed(&self) -> Result<bool, Error> {
        self.send(&IsClosed {}).await
    }

    /// Restores the keys of a backup whose restore has begun.
    pub(crate) async fn restore_keys(&self, backup: &Backup) -> Result<(), Error> {
        let Some(source) = backup.source() else { return Ok(()) };
        for grants in backup.key_batches() {
            let request = RestoreKeys { source, time: backup.state.time, grants, wait: self.wait_in_all() };
            self.send(&request).await?;
        }
        Ok(())
    }
}

fn draw() -> Result<Secret, Error> {
    Secret::generate().map_err(|error| Error::new(Code::Internal, format!("cannot draw a secret: {error}")))
}

fn hand_out(secret: Secret, issued: Issued) -> (Key, KeyInfo) {
    (Key { secret, cluster: issued.key.grant.pin, endpoints: issued.endpoints }, issued.key)
}
