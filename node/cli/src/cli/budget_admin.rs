//! `muxd bake-budget-admin`: bakes the credential that grants budgets. It needs the seed, so no API client can create it.

use crate::macaroon_file;
use anyhow::bail;
use clap::Args;
use muxd_access::macaroon::calls::DEFAULT_ROOT_KEY;
use muxd_common::input::count::count;
use muxd_common::input::duration;
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::macaroon::{Bakery, Standard};
use muxd_setup::config::{ApiAuth, Config};
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, Args)]
pub(super) struct BudgetAdminArgs {
    /// Path of a replica's configuration file, which locates the seed and the credential key.
    #[arg(long, env = "MUXD_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Write the macaroon to this new file, readable only by its owner.
    #[arg(long, value_name = "FILE")]
    save_to: PathBuf,
    /// Time until the macaroon expires, in seconds or with a unit such as 15min or 30d. Default: it does not expire.
    #[arg(long, value_name = "TIME", value_parser = duration::seconds)]
    valid_for: Option<u64>,
    /// Id of the root key that signs the macaroon. Default: a new root key, which you can revoke on its own.
    #[arg(long, value_name = "ID", value_parser = count::<u64>)]
    root_key_id: Option<u64>,
}

pub(super) fn bake(args: &BudgetAdminArgs) -> anyhow::Result<()> {
    macaroon_file::check_new(&args.save_to)?;
    let (config, security) = Config::parse_parts(&args.config, &[])?;
    if config.api.auth == ApiAuth::None {
        bail!("api.auth is \"none\", but only a macaroon can have a budget: set it to \"macaroon\"");
    }
    let id = args.root_key_id.unwrap_or_else(macaroon_file::new_root_key_id);
    if id == DEFAULT_ROOT_KEY || Standard::ALL.iter().any(|standard| standard.root_key_id() == id) {
        bail!(
            "--root-key-id: other macaroons use root key {id}, so you could not revoke this one alone: omit the flag"
        );
    }
    if security.revoked_root_keys.contains(&id) {
        bail!("--root-key-id: security.revoked_root_keys lists root key {id}: omit the flag");
    }
    let keys = ClusterKeys::derive(&config.seed(&security).map_err(anyhow::Error::msg)?);
    let keyring = config.keyring(Arc::new(keys));
    keyring.reload()?;
    let macaroon = Bakery::new(&keyring.newest_keys()).bake_budget_admin(id, &rand::random());
    macaroon_file::save(&args.save_to, &macaroon_file::with_expiry(macaroon, args.valid_for)?.to_bytes())?;
    super::print(&format!(
        "saved the budget admin macaroon to {}; its holder can grant budgets, and so spend the front nodes' funds\n\
         to revoke it, run: muxcli macaroon revoke {id}\n",
        args.save_to.display()
    ))
}
