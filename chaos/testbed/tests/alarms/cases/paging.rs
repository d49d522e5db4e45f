//! A critical finding without a critical alert of its own.

use crate::case::Case;

rows![disabling_the_only_front_node_raises_critical_finding];

fn disabling_the_only_front_node_raises_critical_finding() -> Case {
    Case::new("MuxCriticalFinding")
        .cause(async |world| {
            world.cli(0, &["front-node", "disable", "alice"]).await;
        })
        .also(&["MuxNoStream", "MuxFrontNodeUnused"])
        .remedy(async |world| {
            world.cli(0, &["front-node", "enable", "alice"]).await;
        })
}
