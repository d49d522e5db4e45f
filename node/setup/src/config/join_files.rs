//! Expands the `[[join_files]]` blocks into front nodes and paying nodes.

use super::sections::{Config, Endpoint, FrontNode, default_cltv_delta};
use muxd_common::config::Problem;
use muxd_common::input::credential::path_in;
use muxd_common::input::mask;
use muxd_front_node::join::JoinFile;
use muxd_replica::config::{PayingNode, Security};
use serde::Deserialize;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// A valid block, whose values replace invalid ones while errors are collected.
pub(super) const MODEL: &str = "[[join_files]]\npath = \"ALIAS.join\"\n";

/// A `[[join_files]]` block. The keys other than `path` and `initial` are those of a [`FrontNode`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JoinBlock {
    path: PathBuf,
    /// Whether the file is applied to the Raft log once, instead of overriding it.
    #[serde(default)]
    initial: bool,
    #[serde(default)]
    zone: String,
    #[serde(default)]
    fee_base_msat: u32,
    #[serde(default)]
    fee_ppm: u32,
    #[serde(default = "default_cltv_delta")]
    cltv_delta: u16,
}

/// Maps each generated block, such as `front_nodes[2]`, to the block that the operator wrote.
#[derive(Default)]
pub(super) struct JoinOrigins(Vec<(String, String)>);

impl JoinOrigins {
    /// Replaces the names of generated blocks in `text`.
    pub(super) fn rename(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (generated, written)| text.replace(generated, written))
    }

    /// Makes a problem name the blocks that the operator wrote.
    pub(super) fn attribute(&self, problem: Problem) -> Problem {
        Problem { key: self.rename(&problem.key), wrong: self.rename(&problem.wrong), ..problem }
    }
}

/// Adds the node of each usable join file to the configuration, and returns a problem for every other file.
pub(super) fn expand(
    blocks: Vec<JoinBlock>,
    config: &mut Config,
    security: &mut Security,
) -> (JoinOrigins, Vec<Problem>) {
    let (mut origins, mut problems) = (JoinOrigins::default(), Vec::new());
    let listed: Vec<String> = security.paying_nodes.iter().map(|paying| paying.alias.clone()).collect();
    for (at, block) in blocks.into_iter().enumerate() {
        let JoinBlock { path, initial, zone, fee_base_msat, fee_ppm, cltv_delta } = block;
        let (block, path) = (format!("join_files[{at}]"), config.dir.join(path));
        let Some(join) = read(&format!("{block}.path"), &path, &mut problems) else { continue };
        if join.network != config.cluster.network {
            let (own, theirs) = (config.cluster.network.name(), join.network.name());
            let wrong = format!("the cluster is on {own}, but {} in {block} is on {theirs}", join.alias);
            let remedy = format!(
                "if the cluster is new, create it again for {theirs}; otherwise remove this join file"
            );
            problems.push(Problem::new("cluster.network", wrong, remedy));
        }
        if initial && listed.contains(&join.alias) {
            let wrong = format!("the Raft log defines {}, so [[paying_nodes]] cannot list it", join.alias);
            let remedy = "remove this key, or remove that block and run `muxcli front-node join`";
            problems.push(Problem::new(format!("{block}.initial"), wrong, remedy));
        }
        security.definition.join_file_count += 1;
        security.definition.initial_files.extend(initial.then(|| join.clone()));
        if join.paying_macaroon.is_some() {
            origins.0.push((format!("paying_nodes[{}]", security.paying_nodes.len()), block.clone()));
            let macaroon = path_in(&path, "paying_macaroon");
            security.paying_nodes.push(PayingNode { alias: join.alias.clone(), macaroon });
        }
        let endpoints = join.endpoints.iter().enumerate().map(|(index, endpoint)| Endpoint {
            address: endpoint.address.clone(),
            tls_cert: path_in(&path, &format!("endpoints.{index}.tls_cert")),
        });
        origins.0.push((format!("front_nodes[{}]", config.front_nodes.len()), block));
        config.front_nodes.push(FrontNode {
            pubkey: join.pubkey,
            endpoints: endpoints.collect(),
            alias: join.alias,
            zone,
            macaroon: path_in(&path, "macaroon"),
            fee_base_msat,
            fee_ppm,
            cltv_delta,
        });
    }
    (origins, problems)
}

fn read(key: &str, path: &Path, problems: &mut Vec<Problem>) -> Option<JoinFile> {
    let problem =
        |wrong: &str, remedy: &str| Problem::new(key, format!("{}: {wrong}", mask::path(path)), remedy);
    problems.push(match std::fs::read(path).map(JoinFile::parse) {
        Ok(Ok(join)) if path.extension().is_some_and(|extension| extension == "join") => return Some(join),
        Ok(Ok(_)) => problem("the name of a join file must end in .join", "rename the file"),
        Ok(Err(invalid)) => problem(&invalid.wrong, invalid.remedy),
        Err(error) => {
            let remedy = "copy the join file from `muxd setup` there, and make it readable by this user";
            Problem { is_missing: error.kind() == ErrorKind::NotFound, ..problem(&error.to_string(), remedy) }
        }
    });
    None
}
