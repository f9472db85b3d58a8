//! The inputs that all copies of a save share.

use std::sync::Arc;

use cairn_client_protocol::api::SaveRequest;
use cairn_client_protocol::wire::patches::Predecessor;

use super::Target;
use super::content::Content;
use crate::core::Core;
use crate::support::jobs::Meter;

/// The inputs shared by all copies of one save.
#[derive(Clone)]
pub(super) struct CopyInputs {
    pub(super) core: Arc<Core>,
    pub(super) request: Arc<SaveRequest>,
    pub(super) target: Target,
    pub(super) predecessor: Predecessor,
    pub(super) source: Content,
    pub(super) meter: Arc<Meter>,
}

impl CopyInputs {
    pub(super) fn new(
        core: &Arc<Core>,
        request: &Arc<SaveRequest>,
        target: Target,
        predecessor: Predecessor,
        source: Content,
        meter: &Arc<Meter>,
    ) -> Self {
        meter.expect(source.opened.size().saturating_mul(request.replicas.into()));
        Self { core: core.clone(), request: request.clone(), target, predecessor, source, meter: meter.clone() }
    }
}
