//! Output of `cairn cluster upgrade`.

use cairn_client_protocol::api::upgrade;
use cairn_store::level::Level;
use cairn_store::node::NodeName;
use serde::Serialize;

use super::or_dash;
use super::text::{View, table};

#[derive(Debug, Serialize)]
pub struct Upgrade<'a> {
    level: Level,
    newest: Level,
    finished: bool,
    nodes: Vec<Program<'a>>,
    /// The nodes that are not ready.
    #[serde(skip)]
    missing: Vec<&'a str>,
}

#[derive(Debug, Serialize)]
struct Program<'a> {
    node: &'a NodeName,
    version: Option<&'a str>,
    supports: Option<Level>,
}

impl<'a> Upgrade<'a> {
    pub fn new(upgrade: &'a upgrade::Upgrade) -> Self {
        let program = |program: &'a upgrade::Program| Program {
            node: &program.node,
            version: program.version.as_deref(),
            supports: program.supports,
        };
        let (level, newest, finished) = (upgrade.level, upgrade.newest, upgrade.is_finished());
        let missing = upgrade.missing().map(|program| program.node.as_str()).collect();
        Self { level, newest, finished, nodes: upgrade.nodes.iter().map(program).collect(), missing }
    }

    /// Describes the next step of the upgrade.
    fn next(&self) -> String {
        let release = self.newest.release();
        if self.finished {
            format!("The upgrade is finished. Every node needs cairnd {release} or newer.")
        } else if self.missing.is_empty() {
            "Every node is ready. The upgrade finishes a day after the last restart, or now with --now. Until then, \
             each node can still be downgraded."
                .into()
        } else {
            format!("Not ready: {}. Install cairnd {release} or newer there.", self.missing.join(", "))
        }
    }
}

impl View for Upgrade<'_> {
    fn table(&self) -> String {
        let rows = self.nodes.iter().map(|node| [node.node.to_string(), or_dash(node.version)]);
        format!("{}\n\n{}", table(["NODE", "CAIRND"], rows), self.next())
    }
}
