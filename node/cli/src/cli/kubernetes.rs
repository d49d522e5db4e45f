//! `muxd init --kubernetes` and `muxd kubernetes-secret`: the Secret goes to standard output, advice for people beside it.

use clap::Args;
use muxd_replica::init::{ClusterPlan, SecretName, secret_of, secret_of_new_cluster, write_cluster};
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(super) struct SecretArgs {
    /// The cluster's directory, as `init` made it.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The Secret's name: `cluster.existingSecret` of the chart's values.
    #[arg(long, value_name = "NAME", default_value = "mux-cluster")]
    secret_name: String,
    /// The Secret's namespace. Default: that of kubectl's context.
    #[arg(long, value_parser = parse_namespace)]
    namespace: Option<String>,
}

/// As Kubernetes takes it; it would say so only when the cluster's files are there.
pub(super) fn parse_namespace(text: &str) -> Result<String, String> {
    let known = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if text.len() <= 63 && !text.is_empty() && text.bytes().all(known) {
        Ok(text.to_owned())
    } else {
        Err("a namespace has lower-case letters, digits and '-', 63 at most".to_owned())
    }
}

pub(super) fn print_secret(args: &SecretArgs) -> Result<(), String> {
    let name = SecretName { name: args.secret_name.clone(), namespace: args.namespace.clone() };
    print!("{}", *secret_of(&args.dir, &name).map_err(|error| error.to_string())?);
    Ok(())
}

/// Makes a cluster for the chart, in its plan's directory if it is to be `kept`.
pub(super) fn init(mut plan: ClusterPlan, kept: bool, name: &SecretName) -> Result<(), String> {
    // Under these the chart's Services are called, whatever the release's name.
    let services = name.namespace.iter().map(|namespace| format!("*.{namespace}.svc"));
    plan.hosts.extend(services.flat_map(|services| [format!("{services}.cluster.local"), services]));
    let secret = if kept {
        write_cluster(&plan).and_then(|_| secret_of(&plan.dir, name))
    } else {
        secret_of_new_cluster(&plan, name)
    };
    let secret = secret.map_err(|error| error.to_string())?;
    eprint!("{}", advice(kept.then_some(&plan.dir), &name.name));
    print!("{}", *secret);
    Ok(())
}

fn advice(dir: Option<&Path>, secret: &str) -> String {
    let kept = match dir {
        Some(dir) => format!(
            "The cluster's files are in {dir}: keep {dir}/seed offline, which is the node key and every preimage, and \
             {dir}/ca.key away from the cluster.",
            dir = dir.display()
        ),
        None => "Nothing was written: this Secret alone has the seed, which is the node key and every preimage. Keep a copy \
                 offline. Nobody has the key by which certificates are renewed; --dir keeps it."
            .to_owned(),
    };
    format!("{kept}\nInstall the chart within a day, with cluster.existingSecret={secret}.\n")
}
