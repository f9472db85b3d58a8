//! Lets a claim continue the data of an earlier claim of the same name, from this cluster or from the bucket.

use std::time::Duration;

use cairn_client_protocol::api::history::TakeOptions;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;

use crate::agent::spec::Restore;
use crate::control::context::Context;
use crate::names;
use crate::objects::ObjectRef;

/// Time for which one attempt retries an unreachable bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the claim's name, and the origin of its data. That is `None` only if the bucket has replied that it has none.
pub(super) async fn restore(
    context: &Context<'_>,
    claim: &ObjectRef,
    mode: Restore,
) -> Result<(Name, Option<String>), Report> {
    let name = names::parse(&names::lasting_segment_of(&claim.namespace, &claim.name))?;
    check_unbound(context, claim, &name).await?;
    // Even if this cluster has the name, another one may have continued it.
    let options = TakeOptions { force: mode == Restore::Auto, ..TakeOptions::default() };
    if let Err(error) = context.cairn.with_timeout(BUCKET_TIMEOUT).take_history(&name, options, None, drop).await {
        return if error.code == Code::NotFound { Ok((name, None)) } else { Err(explain(&name, error).into()) };
    }
    let head = context.cairn.show(&name).await?.summary.head;
    Ok((name, head.map(|head| format!("version {head} of an earlier claim"))))
}

async fn check_unbound(context: &Context<'_>, claim: &ObjectRef, name: &Name) -> Result<(), Report> {
    let volumes = context.volumes.objects().await;
    let mut same = volumes.values().filter(|volume| volume.segment() == Some(name.as_str()));
    let Some(other) = same.find(|volume| volume.bound_claim().is_some_and(|other| other != claim)) else {
        return Ok(());
    };
    let message = format!("volume {} has the data of {name}, and is bound to another claim", other.metadata.name);
    Err(Report::invalid(message, "wait until that claim is deleted, or choose another name"))
}

fn explain(name: &Name, error: Error) -> Error {
    let error = Error { message: format!("the claim waits for its backup: {error}"), ..error };
    match error.code {
        Code::Invalid | Code::Unavailable => {
            error.hint("run `cairn global status`, and check config.global and envFrom in the chart's values")
        }
        Code::Conflict => {
            error.hint(format!("to continue from the bucket here, run `cairn global adopt {name} --force`"))
        }
        _ => error,
    }
}
