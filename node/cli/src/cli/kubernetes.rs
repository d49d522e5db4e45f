//! `muxd init --kubernetes` and `muxd kubernetes-secret`. Both print the Secret to standard output. Instructions for
//! the operator go to standard error.

use crate::muxcli::check_feature_level;
use anyhow::anyhow;
use clap::Args;
use muxd_common::output;
use muxd_setup::config::Problem;
use muxd_setup::init::{
    ClusterPlan, RecoveryFile, SecretName, secret_of, secret_of_recovery_file, write_cluster,
};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(super) struct SecretArgs {
    /// Cluster directory created by `muxd init`.
    #[arg(long, value_name = "DIR", required_unless_present = "recovery_file")]
    dir: Option<PathBuf>,
    /// The cluster's recovery file, instead of DIR. The Secret can then restore the cluster, but not bootstrap one.
    #[arg(long, value_name = "FILE", conflicts_with = "dir")]
    recovery_file: Option<PathBuf>,
    /// Name of the Secret. Must match `cluster.existingSecret` in the chart's values.
    #[arg(long, value_name = "NAME", default_value = "mux-cluster")]
    secret_name: String,
    /// Namespace of the Secret. Default: the namespace of the current kubectl context.
    #[arg(long, value_parser = parse_namespace)]
    namespace: Option<String>,
}

/// Validates a namespace name up front. Kubernetes would reject it only after the cluster's files were created.
pub(super) fn parse_namespace(text: &str) -> anyhow::Result<String> {
    let known = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if text.len() <= 63 && !text.is_empty() && text.bytes().all(known) {
        Ok(text.to_owned())
    } else {
        Err(anyhow!("a namespace must consist of 1 to 63 lower-case letters, digits or '-'"))
    }
}

pub(super) fn print_secret(args: &SecretArgs) -> anyhow::Result<()> {
    let name = SecretName { name: args.secret_name.clone(), namespace: args.namespace.clone() };
    let secret = match &args.recovery_file {
        Some(path) => RecoveryFile::read(path).and_then(|file| secret_of_recovery_file(&file, &name)),
        None => secret_of(&args.dir.clone().unwrap_or_default(), &name),
    };
    super::print(&secret.map_err(anyhow::Error::msg)?)
}

/// Creates a cluster for the Helm chart in `plan.dir`, and prints its Secret.
pub(super) fn init(mut plan: ClusterPlan, name: &SecretName) -> anyhow::Result<()> {
    // These wildcards match the chart's Services for any release name.
    let services = name.namespace.iter().map(|namespace| format!("*.{namespace}.svc"));
    plan.hosts.extend(services.flat_map(|services| [format!("{services}.cluster.local"), services]));
    let secret = write_cluster(&plan).and_then(|_| secret_of(&plan.dir, name)).map_err(anyhow::Error::msg)?;
    let dir = plan.dir.display();
    let remedy = format!("the Secret was not delivered: print it with `muxd kubernetes-secret --dir {dir}`");
    output::print_secret(&secret, &remedy)?;
    output::note(format!(
        "The cluster's files are in {dir}. Keep {dir}/recovery.toml offline: it has the seed, from which the node key and all \
         preimages are derived. Store {dir}/ca.key and api-ca.key outside the cluster.\n\
         Install the chart within a day, with cluster.existingSecret={}.",
        name.name
    ));
    Ok(())
}

/// Checks the cluster's feature level, if the chart's hook has passed it. The variable looks like a setting so that
/// an image without this check fails on an unknown key. This removes that error from `problems`.
pub(super) fn check_recorded_level(problems: &mut Vec<Problem>) -> anyhow::Result<()> {
    const KEY: &str = "image_must_support_feature_level";
    let variable = format!("MUX__{}", KEY.to_uppercase());
    let Ok(level) = std::env::var(&variable) else { return Ok(()) };
    problems.retain(|problem| problem.key != KEY);
    check_feature_level(level.parse().map_err(|_| anyhow::anyhow!("{variable} must be a number"))?)
}
