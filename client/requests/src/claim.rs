//! Claims: taking ownership of a segment without loading it.

use std::time::Duration;

use cairn_client_protocol::api::{ClaimRequest, Claimed, Error};
use cairn_client_protocol::request_id;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Kind};

use crate::connection::Client;
use crate::connection::retry::{Attempt, Failure, Retry};

/// Options of [`Client::claim`].
#[derive(Clone, Debug)]
pub struct ClaimOptions {
    /// The name to claim.
    pub name: Name,
    /// Lease duration. Other nodes cannot claim the name until the lease expires. `None` requests no lease.
    pub lease: Option<Duration>,
    /// Claim only if this is the current epoch. Of several claims with the same epoch, only the first succeeds.
    pub if_epoch: Option<Epoch>,
    /// Register the name with this kind if it does not exist.
    pub create: Option<Kind>,
    /// Request id. Retries must use the same id.
    pub request: RequestId,
}

impl ClaimOptions {
    /// Creates options that claim an existing name in any epoch, without a lease.
    pub fn new(name: Name) -> Self {
        Self { name, lease: None, if_epoch: None, create: None, request: request_id::new_id() }
    }
}

impl Client {
    /// Makes the node that replies the owner of a segment.
    ///
    /// The effect of a claim depends on the node that receives it, so each node gets its own request id, derived from
    /// the one in `options`.
    ///
    /// ```no_run
    /// # async fn example(client: cairn_client_requests::connection::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use cairn_client_protocol::api::Code;
    /// use cairn_client_requests::claim::ClaimOptions;
    ///
    /// match client.claim(ClaimOptions::new("jobs/one".parse()?)).await {
    ///     Ok(claimed) => println!("{} owns it, in epoch {}", claimed.owner, claimed.epoch),
    ///     Err(error) if error.code == Code::NotFound => println!("nothing was saved yet"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn claim(&self, options: ClaimOptions) -> Result<Claimed, Error> {
        Retry::new(self.timeout(), true).run(&mut Claiming { client: self, options }).await
    }
}

/// A claim. Each node gets a request id of its own.
struct Claiming<'a> {
    client: &'a Client,
    options: ClaimOptions,
}

impl Attempt for Claiming<'_> {
    type Done = Claimed;
    type Error = Failure;

    async fn attempt(&mut self, retry: &mut Retry) -> Result<Claimed, Failure> {
        let client = self.client;
        let session = client.session_for(retry).await?;
        let hello = client.greet(&session, retry).await?;
        retry.at(hello.incarnation);
        let ClaimOptions { name, lease, if_epoch, create, request } = self.options.clone();
        let request = request.step(&hello.incarnation.to_string());
        let request = ClaimRequest { request, wait: client.wait_in_all(), name, lease, if_epoch, create };
        client.ask(&session, client.share().min(retry.left()), &request).await
    }
}
