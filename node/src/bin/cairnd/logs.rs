//! Logging of a running node, to stderr.

use cairn_node::config::{Log, LogFormat, log_filter};
use tracing::level_filters::LevelFilter;

/// Filter for verbose libraries, which a plain level does not override.
const LIBRARIES: &str = "warn,openraft=error,sled=error";

/// Sets up logging. Call it once per process.
pub(crate) fn init(log: &Log) {
    // A plain level applies to Cairn's own crates. Directives are used unchanged.
    let directives = match log.level.parse::<LevelFilter>() {
        Ok(LevelFilter::OFF) => "off".into(),
        Ok(level) => {
            format!("{LIBRARIES},cairnd={level},cairn_node={level},cairn_store={level},cairn_client={level}")
        }
        Err(_) => log.level.clone(),
    };
    // The directives were validated with the rest of the configuration.
    let filter = log_filter(&directives).unwrap_or_default();
    // Otherwise the subscriber reports a full disk by writing to that same disk, and panics.
    let quiet = tracing_subscriber::fmt().log_internal_errors(false);
    let layer = quiet.with_env_filter(filter).with_writer(std::io::stderr);
    match log.format {
        LogFormat::Text => layer.with_ansi(false).with_target(false).init(),
        LogFormat::Json => layer.json().init(),
    }
}
