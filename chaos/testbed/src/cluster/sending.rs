//! Sets a cluster up for outgoing payments: its paying nodes, and the budgets of its callers.

use super::{CallError, Cluster, ClusterError, Lnd};
use mux_proto::mux::v1::{BakeSpendingMacaroonRequest, BudgetLimits, SetBudgetRequest};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::macaroon::Bakery;
use std::{
    fs::OpenOptions,
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// The root key of the budget admin macaroon.
const BUDGET_ADMIN_KEY: u64 = 0xb0d6_e7ad;

/// Appends a `[[paying_nodes]]` block for each LND among these nodes to a replica's configuration.
pub(super) fn add_paying_nodes(config: &Path, lnds: &[Lnd]) -> std::io::Result<()> {
    let mut file = OpenOptions::new().append(true).open(config)?;
    lnds.iter().filter(|lnd| !lnd.is_cln).try_for_each(|lnd| {
        writeln!(file, "\n[[paying_nodes]]\nalias = {:?}\nmacaroon = {:?}", lnd.alias, lnd.paying_macaroon)
    })
}

impl Cluster {
    /// Returns the path of a budget admin macaroon, and bakes it from the cluster's seed on the first call.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if the seed cannot be read or the macaroon cannot be written.
    pub fn budget_admin_macaroon(&self) -> Result<PathBuf, ClusterError> {
        let path = self.macaroon.with_file_name("budget-admin.macaroon");
        if !path.exists() {
            let seed = ClusterSeed::load(&path.with_file_name("seed")).map_err(std::io::Error::other)?;
            let bakery = Bakery::new(&ClusterKeys::derive(&seed));
            write_secret(&path, &bakery.bake_budget_admin(BUDGET_ADMIN_KEY, &rand::random()).to_bytes())?;
        }
        Ok(path)
    }

    /// Grants a new budget through the first replica, and returns the path of a macaroon that pays from it.
    ///
    /// # Errors
    /// [`ClusterError`] if the replica refuses the budget or the macaroon cannot be written.
    pub async fn grant_budget(&self, name: &str, limits: BudgetLimits) -> Result<PathBuf, ClusterError> {
        let mut admin = self.replicas[0].client.with_macaroon(&self.budget_admin_macaroon()?)?.sending;
        // The number stays exact in JSON.
        let root_key_id = rand::random_range(1 << 32..1 << 53);
        let budget = SetBudgetRequest { root_key_id, name: name.to_owned(), limits: Some(limits) };
        admin.set_budget(budget).await.map_err(CallError::from)?;
        let baked = admin.bake_spending_macaroon(BakeSpendingMacaroonRequest { root_key_id }).await;
        let path = self.macaroon.with_file_name(format!("{name}-spending.macaroon"));
        write_secret(&path, &baked.map_err(CallError::from)?.into_inner().macaroon)?;
        Ok(path)
    }

    /// Adds the application `shop` with a budget and the privilege `webhooks`, and returns the path of its macaroon.
    ///
    /// # Errors
    /// [`ClusterError`] if `muxcli` cannot be run or fails.
    pub async fn add_shop(&self) -> Result<PathBuf, ClusterError> {
        let path = self.macaroon.with_file_name("shop.macaroon");
        let save_to = format!("--save-to={}", path.display());
        let add =
            ["app", "add", "shop", "--per-payment=1000000sat", "--per-day=10000000sat", save_to.as_str()];
        let grant = ["app", "set", "shop", "--grant=webhooks"];
        for (macaroon, command) in
            [(self.budget_admin_macaroon()?, &add[..]), (self.macaroon.clone(), &grant[..])]
        {
            // The flags override the caller's `MUXCLI_*` variables, which may name another cluster.
            let mut arguments = vec![
                format!("--rpc={}", self.replicas[0].grpc),
                format!("--tls-cert={}", self.tls_cert.display()),
                format!("--macaroon={}", macaroon.display()),
            ];
            arguments.extend(command.iter().copied().map(String::from));
            let output = self.muxcli(0, &arguments).await?;
            if !output.done() {
                return Err(ClusterError::Refused(output.err));
            }
        }
        Ok(path)
    }
}

fn write_secret(path: &Path, content: &[u8]) -> std::io::Result<()> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?.write_all(content)
}
