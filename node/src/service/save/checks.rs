//! The checks that refuse a save before any work is done.

use cairn_client_protocol::api::{Code, Error, SaveRequest};
use cairn_store::archive::Policy;
use cairn_store::level::Level;
use cairn_store::meta::apply::check_room_for_pin;
use cairn_store::meta::{Outcome, Rejection, State};
use cairn_store::name::Name;
use cairn_store::segment::{Ack, Kind, LABELS_MAX, Segment, Version};

use crate::cluster::propose::needs_upgrade;
use crate::core::Core;
use crate::service::errors::{self, unexpected};

pub(super) fn check_segment(
    core: &Core,
    state: &State,
    segment: &Segment,
    request: &SaveRequest,
) -> Result<(), Error> {
    let name = &segment.name;
    let refuse = |rejection| {
        Err(errors::answer(core, name, Err(rejection)).err().unwrap_or_else(|| unexpected(&Outcome::Done)))
    };
    if !state.may_commit(segment, core.me()) {
        let refused = refuse(Rejection::NotOwner { owner: segment.owner });
        // There is nothing to take over while the first save is running.
        return match segment.head {
            Version::NONE if segment.owner.is_some() => {
                refused.map_err(|error| error.hint(errors::without_version(name)))
            }
            _ => refused,
        };
    }
    if request.epoch.is_none() && state.lease(segment.id).is_some() {
        let message = format!("{name} is leased: a save must specify its epoch, currently {}", segment.epoch);
        let error = Error::new(Code::Conflict, message);
        return Err(error
            .hint("pass the epoch from the claim as --epoch E (CAIRN_EPOCH); do not save after losing the lease"));
    }
    if request.epoch.is_some_and(|epoch| epoch != segment.epoch) {
        return refuse(Rejection::StaleEpoch { current: segment.epoch });
    }
    if request.if_version.is_some_and(|version| version != segment.head) {
        return refuse(Rejection::HeadMoved { head: segment.head });
    }
    // An agent registers a name as a file if its state does not exist yet.
    let is_first_tree =
        request.kind == Kind::Tree && segment.head == Version::NONE && state.level >= Level::APPLICATIONS;
    if request.kind != segment.kind && !is_first_tree {
        let message = format!("{name} is a {}, not a {}", segment.kind, request.kind);
        return Err(Error::new(Code::Conflict, message).hint("save it under another name"));
    }
    if segment.labelled(&request.labels).len() > LABELS_MAX {
        let message = format!("{name} would have more than {LABELS_MAX} labels");
        return Err(Error::new(Code::Invalid, message).hint("remove a label with --label KEY="));
    }
    Ok(())
}

/// Fails early if the save needs global storage and no node has any.
pub(super) fn check_tier(core: &Core, state: &State, request: &SaveRequest) -> Result<(), Error> {
    // These policies can apply to any segment by default, so they do not require global storage.
    let unasked = [None, Some(Policy::Never), Some(Policy::Background)];
    let asks = request.ack == Ack::Global || !unasked.contains(&request.archive);
    // This node may not have reported its global storage yet.
    if !asks || !state.tiers.is_empty() || core.global.objects().is_some() {
        return Ok(());
    }
    let message = match request.ack {
        Ack::Global => format!(
            "durability not reached: no node in this cluster has global storage, so {} was not saved",
            request.name
        ),
        _ => "no node in this cluster has global storage".to_owned(),
    };
    let code = if request.ack == Ack::Global { Code::Durability } else { Code::Invalid };
    Err(Error::new(code, message)
        .hint("set global.url on a node, or omit --archive and --ack global (docs/global-storage.md)"))
}

pub(super) fn check_pin(core: &Core, state: &State, name: &Name) -> Result<(), Error> {
    if state.level < Level::STEERING {
        return Err(needs_upgrade(Level::STEERING));
    }
    let room = state.by_name(name).map_or(Ok(()), |segment| check_room_for_pin(segment));
    room.map_err(|rejection| errors::explain(core, name, &rejection))
}

pub(super) fn check_new(request: &SaveRequest) -> Result<(), Error> {
    let name = &request.name;
    if request.if_version.is_some_and(|version| version != Version::NONE) {
        let error = Error::new(Code::Conflict, format!("{name} has no version yet"));
        return Err(error.hint("omit --if-version, or pass 0"));
    }
    if request.epoch.is_some() {
        let error = Error::new(Code::Conflict, format!("{name} is not registered, so it has no epoch"));
        return Err(error.hint("omit --epoch (CAIRN_EPOCH) to register the name; it was removed or never saved"));
    }
    Ok(())
}
