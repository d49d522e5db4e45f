//! Front nodes, proxies, channels, journals, guarantees, liquidity and offers.

use crate::case::Case;
use crate::support::BOB;

rows![a_killed_proxy_raises_no_stream, a_killed_lnd_raises_proxy_away];

fn a_killed_proxy_raises_no_stream() -> Case {
    Case::new("MuxNoStream")
        .options(|options| options.lnds = 2)
        .cause(async |world| world.proxy(BOB).kill_all().await.unwrap())
        .also(&["MuxProxyAway", "MuxFrontNodeUnused"])
        .remedy(async |world| world.cluster.restart_proxy(BOB).await.unwrap())
}

fn a_killed_lnd_raises_proxy_away() -> Case {
    Case::new("MuxProxyAway")
        .options(|options| options.lnds = 2)
        .cause(async |world| world.cluster.lnds[BOB].process.kill().await.unwrap())
        .also(&["MuxNoStream", "MuxFrontNodeUnused"])
        .remedy(async |world| world.cluster.restart_lnd(BOB).await.unwrap())
}
