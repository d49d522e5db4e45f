//! Tries a configuration on its node. No call here takes the interceptor slot or changes the node.

use crate::config::ProxyConfig;
use anyhow::{Context as _, anyhow, bail};
use mux_machine::types::NodePubkey;
use mux_proto::lnrpc::GetInfoResponse;
use muxd_common::input::encoded;
use muxd_front_node::permissions::{FIREWALL_METHODS, PAYING, PROXY, TRACKING};
use muxd_front_node::{LndError, NodeRelease, Refusal, gate};
use muxd_lightning::keys::Network;

const BAKE_REMEDY: &str = "bake it on this node with `muxd setup --dir DIR`, where DIR contains proxy.toml";

/// Checks that the proxy could use its node, and returns warnings.
///
/// # Errors
/// A message with the problem and the remedy.
pub async fn check_connection(config: &ProxyConfig) -> anyhow::Result<Vec<String>> {
    let check_flags = |info: &GetInfoResponse| {
        if config.cluster.is_some() {
            return check_front_node(info);
        }
        if info.require_htlc_interceptor { Ok(()) } else { Err(Refusal::InterceptorNotRequired.into()) }
    };
    Box::pin(check_access(config, check_flags)).await
}

/// Checks the proxy's address, certificate and macaroons, and returns warnings. Only `check_flags` checks LND's flags.
pub(super) async fn check_access(
    config: &ProxyConfig,
    check_flags: impl FnOnce(&GetInfoResponse) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<String>> {
    if let Some(cln) = &config.lnd.cln {
        return muxd_cln::backend::check_plugin(&cln.socket).await.map(|()| Vec::new());
    }
    let dialer = config.dialer(config.lnd.address.clone());
    let client = Box::pin(dialer.connect_authorized()).await.map_err(explain)?;
    let info = client.checked_info().await.map_err(explain)?;
    check_flags(&info)?;
    let too_old = NodeRelease::of(&info.version).check().err();
    let mut warnings = Vec::from_iter(too_old.map(|error| format!("{error:#}")));
    let mut macaroons = vec![("lnd.macaroon", &config.lnd.macaroon, PROXY)];
    if let Some(sending) = &config.lnd.sending {
        macaroons.push(("sending.macaroon", &sending.macaroon, PAYING));
        macaroons.push(("sending.caller_macaroon", &sending.caller_macaroon, TRACKING));
    }
    for (key, path, role) in macaroons {
        let file = std::fs::read(path).context(key)?;
        let macaroon = encoded::macaroon(&file);
        let denied = client.denied_methods(&macaroon, role).await.map_err(explain)?;
        let wrong = format!("{key} does not permit {}", denied.join(", "));
        if denied.iter().any(|method| !FIREWALL_METHODS.contains(method)) {
            bail!("{wrong}: {BAKE_REMEDY}");
        }
        if !denied.is_empty() {
            warnings.push(format!("{wrong}, which the firewall needs: {BAKE_REMEDY}"));
        }
        if role == TRACKING && client.denied_methods(&macaroon, PAYING).await.map_err(explain)?.is_empty() {
            warnings.push(format!("{key} can pay, so a replica could bypass the cap: {BAKE_REMEDY}"));
        }
    }
    Ok(warnings)
}

/// Returns the node's key and network.
pub(super) fn identity(info: &GetInfoResponse) -> anyhow::Result<(NodePubkey, Network)> {
    Ok((info.identity_pubkey.parse::<NodePubkey>()?, network_name(info).parse::<Network>()?))
}

fn network_name(info: &GetInfoResponse) -> &str {
    info.chains.first().map_or("", |chain| chain.network.as_str())
}

/// Makes the checks that a replica will make. The error names both flags if both are missing, so that one restart is enough.
fn check_front_node(info: &GetInfoResponse) -> anyhow::Result<()> {
    match gate::check(info, &identity(info)?.0, network_name(info), "") {
        Ok(()) => Ok(()),
        Err(Refusal::InterceptorNotRequired) if !info.store_final_htlc_resolutions => Err(anyhow!(
            "LND runs without --requireinterceptor and --store-final-htlc-resolutions: add both to its flags or \
                 to lnd.conf, and restart it"
        )),
        Err(refusal) => Err(refusal.into()),
    }
}

fn explain(error: LndError) -> anyhow::Error {
    match error {
        LndError::Refused(Refusal::Macaroon { reason, .. }) => {
            anyhow!("LND rejects lnd.macaroon ({reason}): {BAKE_REMEDY}")
        }
        LndError::Refused(Refusal::Certificate { endpoint, .. }) => {
            anyhow!(
                "{endpoint} does not present lnd.tls_cert: set lnd.address and lnd.tls_cert to those of the same LND"
            )
        }
        LndError::Refused(refusal) => refusal.into(),
        inactive @ LndError::NotActive { .. } => anyhow!("{inactive}"),
        other => anyhow!("{other}. Check that LND runs, and that lnd.address is its rpclisten"),
    }
}
