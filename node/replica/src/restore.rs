//! `muxd restore --new-cluster`: creates the data directory of a new cluster's first replica from a backup.

use crate::config::{Config, Security};
use mux_raft::backup::{RestorePlan, RestoreSummary, inspect, restore_new_cluster};
use mux_raft::machine::State;
use mux_raft::machine::level::{VOIDED, version_of};
use muxd_common::time::format_ms;
use muxd_lightning::keys::ClusterKeys;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// Restores a backup into the configured data directory, and returns the next steps for the operator. For `void_open`,
/// see [`RestorePlan::void_open`].
///
/// # Errors
/// A message with the cause and the fix. Nothing has been changed in that case.
pub fn restore(
    config_path: &Path,
    config: &Config,
    backup: PathBuf,
    void_open: bool,
) -> Result<String, String> {
    restore_with(config_path, config, &Security::default(), backup, void_open)
}

/// Restores a backup like [`restore`], with the seed from the source that `security` selects.
///
/// # Errors
/// As for [`restore`].
pub fn restore_with(
    config_path: &Path,
    config: &Config,
    security: &Security,
    backup: PathBuf,
    void_open: bool,
) -> Result<String, String> {
    let cluster = &config.cluster;
    let seed = security.seed(config)?;
    let keys = ClusterKeys::derive(&seed);
    drop(seed);
    let address = cluster.initial_members.get(&cluster.replica_id).ok_or_else(|| {
        format!(
            "{}: cluster.initial_members does not list replica {}: add it, because it will be the new cluster's first member",
            config_path.display(),
            cluster.replica_id
        )
    })?;
    if cluster.initial_members.len() > 1 {
        // Any other initial members would start with empty directories and bootstrap a second cluster with this name.
        return Err(format!(
            "{}: cluster.initial_members must list only replica {}: the new cluster starts with one member, and the others \
             are added later with ids that the old cluster never used",
            config_path.display(),
            cluster.replica_id
        ));
    }
    let header = inspect(&backup).map_err(|error| error.to_string())?.header;
    if header.at.index == 0 {
        return Err(format!(
            "{} is empty: replica {} had no data when it was saved. Use a backup from another replica",
            backup.display(),
            header.replica
        ));
    }
    let found = header.label;
    let own = keys.node_pubkey().to_string();
    if found.node_pubkey != own {
        return Err(format!(
            "{} is a backup of virtual node {}, but the seed {} belongs to {own}: use the seed of the cluster that made \
             the backup",
            backup.display(),
            found.node_pubkey,
            security.seed_source(config)
        ));
    }
    if found.network != cluster.network.name() {
        return Err(format!(
            "the backup is for network {}, but cluster.network is {}",
            found.network,
            cluster.network.name()
        ));
    }
    let plan = RestorePlan {
        backup,
        data_dir: config.raft.data_dir.clone(),
        cluster_id: keys.cluster_id(&cluster.name, cluster.network),
        replica: cluster.replica_id,
        address: address.clone(),
        void_open,
    };
    let restoration = restore_new_cluster(&plan).map_err(|error| error.to_string())?;
    let mut text = next_steps(config_path, config, &restoration);
    if restoration.backup.state.has_used_sending() || !security.paying_nodes.is_empty() {
        text.push_str(&reconciliation_steps(config_path));
    }
    Ok(text)
}

fn next_steps(config_path: &Path, config: &Config, restoration: &RestoreSummary) -> String {
    let (header, cluster) = (&restoration.backup.header, &config.cluster);
    let mut text = format!(
        "restored entry {} of cluster {:?} into {} as replica {} of the new cluster {:?}\n\n\
         1. Make sure that no replica of {:?} is still running.\n\
         2. muxd run --config {}\n\
         3. muxcli --config {} status\n     HTLCs in doubt: {}; no payment is decided until LND has reported the final resolution of each.\n\
         4. On the machine that has ca.key, add more replicas with ids that the old cluster never used:\n     \
         muxd add-replica --dir DIR --id ID --like {}\n",
        header.at.index,
        header.label.cluster_name,
        config.raft.data_dir.display(),
        cluster.replica_id,
        cluster.name,
        header.label.cluster_name,
        config_path.display(),
        config_path.display(),
        restoration.in_doubt,
        config_path.display(),
    );
    // Writing to a string cannot fail.
    let _ = match (restoration.open, restoration.voided) {
        (_, voided) if voided > 0 => writeln!(
            text,
            "\nCancelled invoices that were open: {voided}, each with a cancel event. An invoice paid after the backup cannot be \
             paid again. Every replica of the new cluster must be muxd {} or later.",
            version_of(VOIDED)
        ),
        (0, _) => Ok(()),
        (open, _) => writeln!(
            text,
            "\nOpen invoices: {open}. Those that were paid after the backup could be paid again. To cancel all of them instead, \
             empty the data directory and restore with --void-open."
        ),
    };
    let _ = writeln!(
        text,
        "\nThe backup does not include invoices created or payments started after {}, and LND cannot supply them. \
         Compare with the front nodes' own records. Indexes (add, decision, settle, event) assigned after that time will be \
         reused.",
        format_ms(header.log_time_ms)
    );
    text + &revocation_warning(&restoration.backup.state)
}

fn reconciliation_steps(config_path: &Path) -> String {
    let config = config_path.display();
    format!(
        "\nSending is off until you reconcile the outgoing payments, because the backup may lack some. List every node that \
         has paid in [[paying_nodes]], start the replica, and run:\n     \
         muxd bake-budget-admin --config {config} --save-to FILE --valid-for 1h\n     \
         muxcli --config {config} --macaroon FILE payment reconcile --former-replicas-stopped\n"
    )
}

/// Returns the warning that macaroons revoked after the backup are valid again. Root keys are derived from the seed, so
/// the new cluster accepts every macaroon that the backup does not list as revoked.
fn revocation_warning(state: &State) -> String {
    let revoked = state.root_keys().iter().filter(|(_, key)| key.revoked);
    let revoked: Vec<String> = revoked.map(|(id, _)| id.to_string()).collect();
    format!(
        "\nWARNING: macaroons that were revoked after the backup are valid again. Before clients can reach the new cluster, \
         repeat `muxcli macaroon revoke ID` for each of them, even if it was baked after the backup. Root keys that stay \
         revoked: {}.\n",
        if revoked.is_empty() { "none".to_owned() } else { revoked.join(", ") }
    )
}
