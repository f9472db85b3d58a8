//! The requests about keys. Only operators may make them.

use cairn_client_protocol::api::access::{
    AddKey, Close, IsClosed, RemoveKey, RenewKey, RestoreKeys, Rotate, ShowAccess,
};

use super::{Handle, Reply};
use crate::service::Service;
use crate::service::guard::Asked;

impl Handle for AddKey {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("add key", &self.name).changing(Some(self.request));
        service.guard(asked, service.add_key(self)).await
    }
}

impl Handle for RenewKey {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("renew key", &self.name).changing(Some(self.request));
        service.guard(asked, service.renew_key(self)).await
    }
}

impl Handle for RemoveKey {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("remove key", &self.name).changing(Some(self.request));
        service.guard(asked, service.remove_key(self)).await
    }
}

impl Handle for ShowAccess {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("show keys", "");
        service.guard(asked, service.show_access(self.wait)).await
    }
}

impl Handle for Close {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("close", "").changing(None);
        service.guard(asked, service.close(self.wait)).await
    }
}

impl Handle for Rotate {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("rotate", "").changing(Some(self.request));
        service.guard(asked, service.rotate(self)).await
    }
}

impl Handle for RestoreKeys {
    async fn handle(self, service: &Service) -> Reply<Self> {
        let asked = Asked::operate("restore keys", "").changing(None);
        service.guard(asked, service.restore_keys(self)).await
    }
}

/// Every admitted caller may ask this.
impl Handle for IsClosed {
    async fn handle(self, service: &Service) -> Reply<Self> {
        Ok(service.core.cluster.links.is_closed())
    }
}
