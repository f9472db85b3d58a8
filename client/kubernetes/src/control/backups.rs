//! Warns of the claims that would not get their data back although their class says so, or that wait for their files.

use std::time::Duration;

use cairn_client_protocol::api::Code;
use cairn_client_protocol::api::history::{HistoryStatus, ShowHistory};

use super::context::Context;
use crate::events::Event;
use crate::objects::{Claim, ObjectRef, Volume};
use crate::parameters::RESTORE;
use crate::sharing;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Age of a save from which its missing upload is reported.
const LAG_MAX: Duration = Duration::from_secs(600);

pub(super) async fn run(context: &Context<'_>) -> ! {
    loop {
        let all = context.volumes.objects().await;
        for volume in all.values() {
            let Some((claim, segment)) = volume.bound_claim().zip(volume.segment()) else { continue };
            if let Err(report) = sharing::check(&volume.metadata.name, segment, all.values()) {
                context.kube.on_claim(claim, Event::failure("VolumeShared", &report));
            } else if let Some(message) = trouble(context, volume, claim).await {
                context.kube.on_claim(claim, Event::warning("NotBackedUp", message));
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn trouble(context: &Context<'_>, volume: &Volume, claim: &ObjectRef) -> Option<String> {
    let name = volume.name()?;
    let classes = context.classes.objects().await;
    let class = classes.values().find(|class| class.metadata.name == volume.spec.storage_class_name);
    match (volume.parameters()?.restore, class.map(|class| class.parameters.contains_key(RESTORE))) {
        (None, Some(true)) => {
            let claim = context.api.get::<Claim>(&claim.namespace, &claim.name).await.ok()??;
            let message = "the volume lacks its class's parameter restore, so a new claim would start empty, or with \
                           older data; create the claim again from a snapshot or a clone";
            return (!claim.is_ephemeral()).then(|| message.into());
        }
        (None, _) => return None,
        (Some(_), Some(false)) => {
            return Some(
                "the class lacks the volume's parameter restore, so a new claim would start empty; add it".into(),
            );
        }
        (Some(_), _) => {}
    }
    let why = match context.cairn.send(&ShowHistory { name: name.clone() }).await {
        Ok(HistoryStatus { is_superseded: true, .. }) => "another cluster has taken its history".into(),
        Ok(HistoryStatus { lag, .. }) if lag >= LAG_MAX => format!("its uploads are over {LAG_MAX:?} late"),
        Err(error) if error.code == Code::Invalid => error.to_string(),
        // A new volume may have no segment, and a lost quorum has its own event.
        _ => return None,
    };
    Some(format!("the bucket does not follow {name}: {why}; run `cairn cluster health` and `cairn global status`"))
}
