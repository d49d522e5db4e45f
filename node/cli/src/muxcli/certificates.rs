//! `muxcli certificates renew`.

use super::args::ConnectionArgs;
use super::connect::Client;
use super::failure::{Failure, text};
use super::output::{self, render, table};
use anyhow::anyhow;
use clap::{Args, Subcommand};
use futures::future::join_all;
use mux_proto::mux::v1::{GetCertificatesRequest, GetCertificatesResponse, InstallCertificatesRequest};
use muxd_common::input::address::host;
use muxd_common::time::format_ms;
use muxd_setup::init::{
    ApiIssuer, CertificateConnection, Renewal, RenewalMode, api_addresses, renew_certificates,
};
use serde_json::json as value;
use std::path::{Path, PathBuf};

/// `muxcli certificates …`
#[derive(Debug, Subcommand)]
pub enum CertificatesCommand {
    /// Renew the certificates of every replica, without a restart. Safe to repeat.
    ///
    /// The API's certificate lasts as long as its CA, and stays until you pass --host or --clients-updated.
    ///
    /// Without --config, the cluster directory provides the defaults for --rpc, --tls-cert and --macaroon. One reachable
    /// replica is enough. The exit code is 1 if a member was not renewed.
    Renew(RenewArgs),
}

/// Arguments of `muxcli certificates renew`.
#[derive(Debug, Args)]
pub struct RenewArgs {
    /// Cluster directory created by `muxd init`. It must contain ca.key.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Also replace the CAs and all keys, as after a leak. The API keeps its key until --clients-updated.
    #[arg(long)]
    replace_keys: bool,
    /// Confirm that every client has the api.pem from the previous run, so that the API can change to the new CA.
    /// That run also says what a client needs that pins a certificate, such as BTCPay Server.
    #[arg(long, conflicts_with = "replace_keys")]
    clients_updated: bool,
    /// Add a host name or IP address to the API's certificate, like LND's tlsextradomain and tlsextraip. Can be repeated.
    /// Clients that trust the CA in api.pem keep working, and those that pin the certificate need the new file.
    #[arg(long, value_name = "HOST", value_parser = host, conflicts_with = "replace_keys")]
    host: Vec<String>,
}

pub(super) async fn run(
    command: &CertificatesCommand,
    target: &ConnectionArgs,
    as_json: bool,
) -> Result<(), Failure> {
    let CertificatesCommand::Renew(RenewArgs { dir, replace_keys, clients_updated, host }) = command;
    let mode = match (replace_keys, clients_updated) {
        (true, _) => RenewalMode::ReplaceKeys,
        (false, true) => RenewalMode::ClientsUpdated,
        (false, false) => RenewalMode::Extend,
    };
    let renewal = renew(dir, mode, host, target).await?;
    output::print(&format_renewal(&renewal, as_json))?;
    require_complete(&renewal, dir)
}

/// Does what `--clients-updated` does, as a step of another command.
pub(super) async fn switch_api(dir: &Path, target: &ConnectionArgs) -> Result<(), Failure> {
    let renewal = renew(dir, RenewalMode::ClientsUpdated, &[], target).await?;
    output::note(&format_renewal(&renewal, false));
    require_complete(&renewal, dir)
}

async fn renew(
    dir: &Path,
    mode: RenewalMode,
    hosts: &[String],
    target: &ConnectionArgs,
) -> Result<Renewal, Failure> {
    if !dir.join("ca.key").exists() {
        return Err(Failure::Usage(format!(
            "--dir: there is no ca.key in {}: pass the cluster directory from `muxd init`",
            dir.display()
        )));
    }
    let mut target = target.clone();
    if target.config.is_none() {
        target.macaroon.get_or_insert_with(|| dir.join("admin.macaroon"));
    }
    let connections = boxed(connect_all(dir, target).await?);
    renew_certificates(dir, mode, hosts, &connections).await.map_err(Failure::refused)
}

fn require_complete(renewal: &Renewal, dir: &Path) -> Result<(), Failure> {
    let failed = renewal.replicas.values().filter(|replica| replica.is_err()).count();
    if failed == 0 {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "{failed} of {} replicas are not renewed: correct the cause and repeat the command, or copy ca.pem, raft.* and \
         api.* from their directories in {} to their machines",
        renewal.replicas.len(),
        dir.display()
    )))
}

/// Connects to every address, because a replica with an expired Raft certificate cannot be reached through another.
pub(super) async fn connect_all(dir: &Path, mut target: ConnectionArgs) -> Result<Vec<Client>, Failure> {
    if target.config.is_none() {
        target.tls_cert.get_or_insert_with(|| dir.join("api.pem"));
        if target.rpc.is_empty() {
            target.rpc = api_addresses(dir);
        }
    }
    let with_one = |address: &String| ConnectionArgs { rpc: vec![address.clone()], ..target.clone() };
    let mut targets: Vec<ConnectionArgs> = target.rpc.iter().map(with_one).collect();
    if targets.is_empty() {
        targets.push(target);
    }
    let mut connections = Vec::new();
    let mut errors = Vec::new();
    let attempts = join_all(targets.into_iter().map(connect)).await;
    for attempt in attempts {
        match attempt {
            Ok(client) => connections.push(client),
            Err(Failure::Unavailable(why)) => errors.push(why),
            Err(failure) => return Err(failure),
        }
    }
    if connections.is_empty() { Err(Failure::Unavailable(errors.join("; "))) } else { Ok(connections) }
}

pub(super) fn boxed(clients: Vec<Client>) -> Vec<Box<dyn CertificateConnection>> {
    clients.into_iter().map(|client| Box::new(client) as Box<dyn CertificateConnection>).collect()
}

/// Connects to one replica, even if its certificate has expired.
async fn connect(target: ConnectionArgs) -> Result<Client, Failure> {
    let failure = match Client::connect(&target).await {
        Ok(client) => return Ok(client),
        Err(failure) => failure,
    };
    Client::connect_trusting(&target, true).await.map_err(|_| failure)
}

#[tonic::async_trait]
impl CertificateConnection for Client {
    async fn get(&self, request: GetCertificatesRequest) -> anyhow::Result<GetCertificatesResponse> {
        let response = self.certificates().get_certificates(self.request(request)).await;
        response.map(tonic::Response::into_inner).map_err(|status| anyhow!(text(&status)))
    }

    async fn install(&self, request: InstallCertificatesRequest) -> anyhow::Result<()> {
        let response = self.certificates().install_certificates(self.request(request)).await;
        response.map(drop).map_err(|status| anyhow!(text(&status)))
    }
}

fn format_renewal(renewal: &Renewal, as_json: bool) -> String {
    let (mut objects, mut rows) = (Vec::new(), Vec::new());
    for (id, replica) in &renewal.replicas {
        let (raft_ms, api_ms) =
            replica.as_ref().map_or((0, 0), |one| (one.raft_expires_at_ms, one.api_expires_at_ms));
        let (result, shown) = match replica.as_ref().map(|one| one.api_issuer) {
            Ok(ApiIssuer::Current) => ("renewed", "renewed".to_owned()),
            Ok(ApiIssuer::Former) => {
                ("awaits-clients", "Raft renewed; the API waits for its clients".to_owned())
            }
            Ok(ApiIssuer::Other) => {
                ("other-api-issuer", "Raft renewed; the API has another issuer".to_owned())
            }
            Err(why) => ("failed", format!("FAILED: {why}")),
        };
        objects.push(value!({
            "id": id,
            "result": result,
            "error": replica.as_ref().err().map_or("", String::as_str),
            "raft_expires_at_ms": raft_ms,
            "api_expires_at_ms": api_ms,
        }));
        rows.push(vec![id.to_string(), format_ms(raft_ms), format_ms(api_ms), shown]);
    }
    let mut page = table(&["REPLICA", "RAFT EXPIRES", "API EXPIRES", "RESULT"], rows);
    for step in &renewal.next_steps {
        page.push_str(&format!("\n{step}\n"));
    }
    render(as_json, &value!({ "replicas": objects, "next_steps": renewal.next_steps }), &page)
}
