//! Checks the `[[paying_nodes]]` blocks, which let front nodes of the configuration file pay.

use super::sections::{ApiAuth, Config};
use muxd_common::config::{FileChecker, Problem};
use muxd_common::input::{credential, encoded};
use muxd_replica::config::PayingNode;
use std::collections::BTreeSet;
use std::path::Path;

pub(super) fn check(nodes: &[PayingNode], config: &Config, files: &mut FileChecker) {
    if !nodes.is_empty() && config.api.auth == ApiAuth::None {
        let wrong = "authentication is disabled, but only a macaroon with a budget can pay";
        files.problems.push(Problem::new("api.auth", wrong, "use \"macaroon\""));
    }
    let content = |path: &Path| credential::read(path).ok().map(|file| encoded::macaroon(&file).into_owned());
    let mut aliases = BTreeSet::new();
    for (at, PayingNode { alias, macaroon }) in nodes.iter().enumerate() {
        let key = |name| format!("paying_nodes[{at}].{name}");
        // An address from the Raft log would let any administrator direct the paying macaroon to another server.
        if !config.front_nodes.iter().any(|front| front.alias == *alias) {
            let remedy = "add a [[front_nodes]] block with this alias, or remove this block and run `muxcli front-node join` \
                          with a file from `muxd setup --sending`";
            files.problems.push(Problem::new(
                key("alias"),
                format!("this file has no front node {alias:?}"),
                remedy,
            ));
        } else if !aliases.insert(alias) {
            files.problems.push(Problem::new(
                key("alias"),
                format!("{alias:?} is listed twice"),
                "remove one block",
            ));
        }
        files.macaroon(&key("macaroon"), macaroon);
        let paying = content(macaroon);
        if paying.is_some() && config.front_nodes.iter().any(|front| content(&front.macaroon) == paying) {
            let remedy = "bake a separate macaroon for payments";
            files.problems.push(Problem::new(key("macaroon"), "a link uses the same macaroon", remedy));
        }
    }
}
