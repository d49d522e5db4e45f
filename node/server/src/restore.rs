//! `muxd restore --new-cluster`: creates the data directory of a new cluster's first replica from a backup and the
//! proxies' receipt journals.

mod generations;
mod journals;
mod report;
mod time;

pub use journals::{JournalCopy, JournalSources};

use crate::server::{NodeConfig, TestOverrides};
use mux_raft::backup::{
    RecoveredBooks, RestoreError, RestorePlan, RestoreSummary, inspect, restore_new_cluster_with,
};
use mux_raft::clock::OffsetClock;
use mux_raft::machine::State;
use mux_raft::machine::level::version_of;
use muxd_common::time::format_ms;
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::NodeWiring;
use muxd_replica::config::{Config, Security};
use muxd_replica::joined::JoinedNet;
use muxd_replica::link::LinksConfig;
use report::PaymentList;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use time::RestoreClock;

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
    restore_with_copies(config_path, config, security, backup, void_open, &[])
}

/// Restores a backup like [`restore_with`], and also reads these copies of journals.
///
/// # Errors
/// As for [`restore`].
pub fn restore_with_copies(
    config_path: &Path,
    config: &Config,
    security: &Security,
    backup: PathBuf,
    void_open: bool,
    copies: &[Box<dyn JournalCopy>],
) -> Result<String, String> {
    restore_with_overrides(config_path, config, security, backup, void_open, copies, TestOverrides::default())
}

/// Restores a backup like [`restore_with_copies`], with a test's clock offset.
#[doc(hidden)]
pub fn restore_with_overrides(
    config_path: &Path,
    config: &Config,
    security: &Security,
    backup: PathBuf,
    void_open: bool,
    copies: &[Box<dyn JournalCopy>],
    overrides: TestOverrides,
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
    let links = NodeConfig::of(config, &keys).links;
    let (restoration, findings) =
        recover(&plan, &links, &keys, copies, overrides).map_err(|error| error.to_string())?;
    let mut text = next_steps(config_path, config, &restoration, void_open) + &findings;
    text += &revocation_warning(&restoration.backup.state);
    if restoration.backup.state.has_used_sending() || !security.paying_nodes.is_empty() {
        text.push_str(&reconciliation_steps(config_path));
    }
    Ok(text)
}

/// Restores the backup and the journals. Also returns the text about the journals.
fn recover(
    plan: &RestorePlan,
    links: &LinksConfig,
    keys: &ClusterKeys,
    copies: &[Box<dyn JournalCopy>],
    overrides: TestOverrides,
) -> Result<(RestoreSummary, String), RestoreError> {
    let NodeWiring { lnd: net, clock, .. } = NodeWiring::default();
    let clock = OffsetClock::new(clock, overrides.wall_offset_ms);
    let net = Arc::new(JoinedNet { net, macaroons: None });
    let sources = JournalSources { links, net, keys, copies };
    let failed = |error| RestoreError::Storage(format!("{}: {error}", plan.data_dir.display()));
    let mut findings = String::new();
    let summary = restore_new_cluster_with(plan, &mut |state, archive, dir| {
        let mut books = RecoveredBooks::new(state, Some(dir))?;
        // On its own thread, because the caller may be inside a runtime. The worker answers the proxies' pings.
        let read = || {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
            runtime.map_err(failed)?.block_on(async {
                let time = RestoreClock::read(&sources, state, &clock).await;
                sources.read(state, &mut books, time.now_ms(state)).await.map(|()| time)
            })
        };
        let time = std::thread::scope(|scope| scope.spawn(read).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let mut list = PaymentList::create(dir, books.calendar().clone()).map_err(failed)?;
        let now = (time.now_ms(state), &mut rand::rng());
        let report = books.apply((state, archive), now, plan.void_open, &mut |invoice| list.add(invoice))?;
        let payments = list.finish(&report, &plan.data_dir).map_err(failed)?;
        let gaps = report::findings(&report, state, plan.void_open);
        // A correction of the dates can raise the feature level.
        let clocks = time.finish(state);
        let version = version_of(state.feature_level());
        findings = format!(
            "Every replica of the new cluster must be muxd {version} or later.\n{payments}{gaps}{clocks}"
        );
        Ok(report.voided)
    })?;
    Ok((summary, findings))
}

fn next_steps(config_path: &Path, config: &Config, restoration: &RestoreSummary, void_open: bool) -> String {
    let (header, cluster) = (&restoration.backup.header, &config.cluster);
    let steps = format!(
        "restored entry {} of cluster {:?} into {} as replica {} of the new cluster {:?}\n\n\
         1. Make sure that no replica of {:?} is still running.\n\
         2. muxd run --config {}\n\
         3. muxcli --config {} status\n     HTLCs in doubt: {}; their payments wait until the front nodes have reported on them.\n\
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
    let open = if void_open {
        format!(
            "Cancelled invoices that were open: {}, each with a cancel event. No earlier invoice accepts a new payment, \
             including stateless and Lightning address invoices.",
            restoration.voided
        )
    } else {
        format!("Open invoices: {}. They stay payable, as do stateless invoices.", restoration.open)
    };
    format!(
        "{steps}\n{open} Unpaid invoices that were stored after {} are not restored, and cannot be paid.\n",
        format_ms(restoration.backup.state.calendar().date(header.log_time_ms))
    )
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
