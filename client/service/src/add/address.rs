//! Refuses an address that another machine has. Its announcement would cut that machine off from its neighbours.

use cairn_client_host::args::RunArgs;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use tokio::task::spawn_blocking;

use super::bucket;
use super::target::Target;

pub(super) async fn check(run: &RunArgs, target: &Target, output: &Output) -> Result<(), Report> {
    for &address in &run.program.address {
        let ip = address.ip();
        match spawn_blocking(move || address.is_elsewhere()).await.map_err(std::io::Error::other).flatten() {
            Ok(true) => {}
            Ok(false) => continue,
            Err(error) => {
                output.warn(&format!("cannot check that {ip} is unused: {error}"));
                continue;
            }
        }
        match target {
            Target::Cluster { client, .. } => match client.app(&run.name).await {
                Ok(app) if app.node.is_some() && app.addresses.contains(&ip) => continue,
                Err(error) if error.code != Code::NotFound => return Err(error.into()),
                _ => {}
            },
            // A bucket does not know its writer's addresses.
            Target::Bucket(store) if run.standby && bucket::has_version(store, &run.name).await? => {
                output.warn(&format!(
                    "another machine replies for {ip}; check that it is the one that runs {}",
                    run.name
                ));
                continue;
            }
            Target::Bucket(_) => {}
        }
        let hint = "choose an unused address";
        return Err(Error::new(Code::Conflict, format!("another machine of the network has the address {ip}"))
            .hint(hint)
            .into());
    }
    Ok(())
}
