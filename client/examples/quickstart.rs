//! Saves `state.db`, restores it as after a failure, and saves the next version.

use cairn_client::{Client, Error, LoadOptions, SaveOptions};

#[tokio::main]
async fn main() -> Result<(), Error> {
    // The endpoints come from CAIRN_ENDPOINTS. The default is 127.0.0.1:7420.
    let client = Client::from_env();
    let saved = client.save("app/state", "state.db").await?;

    // On any node: take ownership, and restore a verified copy.
    let loaded = client.load_with("app/state", "state.db", LoadOptions::new().claim().overwrite()).await?;
    assert_eq!(loaded.digest(), saved.digest());

    // With the epoch, a save fails if the name has been claimed again since.
    client.save_with("app/state", "state.db", SaveOptions::new().epoch(loaded.epoch())).await?;
    Ok(())
}
