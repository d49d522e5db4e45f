//! `muxcli bakemacaroon` and `muxcli macaroon`.

use super::app;
use super::connect::{ApplicationApi, Client};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{print_secret, render, warn};
use super::root_keys::{self, STANDARD_NAMES};
use crate::macaroon_file;
use clap::{Args, Subcommand};
use mux_proto::lnrpc::{BakeMacaroonRequest, DeleteMacaroonIdRequest, MacaroonPermission};
use mux_proto::mux::v1::NameRootKeyRequest;
use muxd_access::macaroon::calls::DEFAULT_ROOT_KEY;
use muxd_common::input::count::count;
use muxd_common::input::duration;
use muxd_replica::macaroon::{Macaroon, Permission, ip_caveat};
use serde_json::json as value;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use zeroize::Zeroizing;

/// `muxcli bakemacaroon`
#[derive(Debug, Args)]
pub struct BakeArgs {
    /// Permissions to grant. Each is an entity:action pair such as invoices:read, a single RPC such as
    /// uri:/lnrpc.Lightning/AddInvoice, or the name of one of LND's standard macaroons: admin, invoice or readonly.
    #[arg(required = true, value_name = "PERMISSION")]
    pub permissions: Vec<PermissionGrant>,
    /// Name of the root key in `muxcli macaroon list`, such as the program or person that uses it.
    #[arg(long)]
    pub name: Option<String>,
    /// Write the macaroon to this new file, readable only by its owner. Default: print it in hexadecimal.
    #[arg(long, alias = "save_to", value_name = "FILE")]
    pub save_to: Option<PathBuf>,
    /// Id of the root key that signs the macaroon. Revoking a root key revokes all macaroons signed with it. Default: a
    /// new root key.
    #[arg(long, alias = "root_key_id", value_name = "ID", value_parser = count::<u64>)]
    pub root_key_id: Option<u64>,
    /// Time until the macaroon expires, in seconds or with a unit such as 12h or 30d.
    #[arg(long, value_name = "TIME", value_parser = duration::seconds)]
    pub valid_for: Option<u64>,
    /// Accept the macaroon only from this IP address.
    #[arg(long, alias = "ip_address", value_name = "IP")]
    pub ip_address: Option<IpAddr>,
}

/// `muxcli macaroon …`
#[derive(Debug, Subcommand)]
pub enum MacaroonCommand {
    /// List the valid root keys, with their names, applications, dates and permissions where known.
    List,
    /// Permanently revoke a root key and all macaroons signed with it, and end their open streams.
    Revoke {
        /// Id of the root key, as shown by `muxcli bakemacaroon` and `lncli printmacaroon`.
        #[arg(value_name = "ROOT_KEY_ID", value_parser = count::<u64>)]
        id: u64,
    },
}

/// The permissions that one command-line argument stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PermissionGrant(Vec<Permission>);

impl FromStr for PermissionGrant {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        match STANDARD_NAMES.into_iter().find(|(name, _)| *name == text) {
            Some((_, standard)) => Ok(Self(standard.permissions())),
            None => Ok(Self(vec![text.parse::<Permission>().map_err(anyhow::Error::msg)?])),
        }
    }
}

pub(super) async fn bake(client: &mut Client, args: BakeArgs, as_json: bool) -> Result<String, Failure> {
    if let Some(file) = &args.save_to {
        macaroon_file::check_new(file).map_err(Failure::refused)?;
    }
    let root_key_id = args.root_key_id.unwrap_or_else(macaroon_file::new_root_key_id);
    let permissions = args.permissions.into_iter().flat_map(|grant| grant.0);
    let request = BakeMacaroonRequest {
        permissions: permissions
            .map(|Permission { entity, action }| MacaroonPermission { entity, action })
            .collect(),
        root_key_id,
        allow_external_permissions: false,
    };
    let answer =
        client.lightning().bake_macaroon(client.request(request)).await.map_err(Failure::of_write)?;
    let baked = Zeroizing::new(answer.into_inner().macaroon);
    let bytes = hex::decode(baked.as_str()).map(Zeroizing::new).unwrap_or_default();
    let mut macaroon = Macaroon::parse(&bytes)
        .map_err(|error| Failure::Refused(format!("the cluster returned an invalid macaroon: {error}")))?;
    macaroon = macaroon_file::with_expiry(macaroon, args.valid_for).map_err(Failure::usage)?;
    if let Some(address) = args.ip_address {
        macaroon = macaroon.with_caveat(&ip_caveat(address));
    }
    if let Some(name) = args.name {
        let request = NameRootKeyRequest { root_key_id, name: name.trim().to_owned() };
        if let Err(why) = client.call(CallEffect::Idempotent, request, ApplicationApi::name_root_key).await {
            warn(&[format!("the macaroon is valid, but naming its root key failed: {why}")]);
        }
    }
    let bytes = macaroon.to_bytes();
    let Some(file) = args.save_to else {
        let text = hex::encode(&bytes);
        let result = value!({ "macaroon": text, "root_key_id": root_key_id });
        let remedy = format!("the macaroon of root key {root_key_id} was not delivered: bake another one");
        print_secret(&render(as_json, &result, &format!("{text}\n")), &remedy)?;
        return Ok(String::new());
    };
    macaroon_file::save(&file, &bytes).map_err(Failure::refused)?;
    let file = file.display().to_string();
    let text =
        format!("saved the macaroon to {file}; to revoke it, run: muxcli macaroon revoke {root_key_id}\n");
    Ok(render(as_json, &value!({ "file": file, "root_key_id": root_key_id }), &text))
}

pub(super) async fn run(
    client: &mut Client,
    command: MacaroonCommand,
    as_json: bool,
) -> Result<String, Failure> {
    match command {
        MacaroonCommand::List => root_keys::list(client, as_json).await,
        MacaroonCommand::Revoke { id: DEFAULT_ROOT_KEY } => Err(Failure::Refused(
            "the specified ID cannot be deleted: to revoke root key 0, add it to security.revoked_root_keys on every \
             replica, and do a rolling restart"
                .into(),
        )),
        MacaroonCommand::Revoke { id } => revoke(client, id, as_json).await,
    }
}

async fn revoke(client: &mut Client, id: u64, as_json: bool) -> Result<String, Failure> {
    let owner = app::with_root_key(client, id).await;
    let request = client.request(DeleteMacaroonIdRequest { root_key_id: id });
    let answer = client.lightning().delete_macaroon_id(request).await.map_err(Failure::of_write)?;
    let was_listed = answer.into_inner().deleted;
    if !was_listed {
        warn(&[format!(
            "the cluster had never seen root key {id}, or had already revoked it. If you mistyped the id, the \
             macaroon that you meant still works: see `muxcli macaroon list`"
        )]);
    }
    if let Some(owner) = owner.filter(|owner| owner.root_key_ids == [id]) {
        app::warn_of_open_work(
            &owner,
            &format!("give it a new macaroon with `muxcli app rotate {}`", owner.name),
        );
    }
    let text = format!("revoked root key {id} and all macaroons signed with it\n");
    Ok(render(
        as_json,
        &value!({ "root_key_id": id, "result": "is revoked", "was_listed": was_listed }),
        &text,
    ))
}
