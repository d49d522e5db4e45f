//! Bakes LND's macaroons. The admin macaroon stays in memory.

use super::SetupOptions;
use super::document::Document;
use super::files::{Files, at, read_or_empty};
use super::lnd_conf::{LndConf, with_notes};
use super::offers::OfferSettings;
use anyhow::anyhow;
use mux_proto::lnrpc::GetInfoResponse;
use muxd_common::input::encoded;
use muxd_front_node::permissions::{LINK, MacaroonRole, OFFERS, PAYING, PROXY, TAKE_OVER, TRACKING};
use muxd_front_node::{EndpointConfig, LndClient, LndError, LocalLnd, Refusal, TlsNet};
use std::path::Path;
use std::sync::Arc;

/// The lines of `lnd.conf` for a front node.
const FRONT_NODE_LINES: [&str; 6] = [
    "[Application Options]",
    "requireinterceptor=true",
    "store-final-htlc-resolutions=true",
    "[grpc]",
    "grpc.server-ping-time=5s",
    "grpc.server-ping-timeout=5s",
];

pub(super) struct Lnd {
    pub(super) conf: LndConf,
    pub(super) offers: OfferSettings,
    /// Whether LND runs with the flags that a cluster requires.
    has_flags: bool,
    admin: LndClient,
}

impl Lnd {
    pub(super) async fn connect(
        dir: &Path,
        flags: &[(String, String)],
    ) -> anyhow::Result<(Self, GetInfoResponse)> {
        let conf = LndConf::read(dir, flags)?;
        let endpoint =
            EndpointConfig { address: conf.address.clone(), tls_cert: conf.tls_cert.clone().into() };
        let dialer = LocalLnd::new(Arc::new(TlsNet), &endpoint, conf.admin_macaroon.clone());
        let admin = Box::pin(dialer.connect_authorized()).await;
        let admin = admin.map_err(|error| with_notes(&explain(error), &conf.notes, flags))?;
        let info = admin.checked_info().await.map_err(explain)?;
        let offers = Box::pin(OfferSettings::read(&admin, &info)).await;
        let has_flags = info.require_htlc_interceptor && info.store_final_htlc_resolutions;
        Ok((Self { conf, offers, has_flags, admin }, info))
    }

    /// Returns the instruction to restart LND, with all lines that `lnd.conf` lacks, unless it lacks none.
    pub(super) fn restart_step(&self) -> Option<String> {
        let mut lines = if self.has_flags {
            vec!["Only if you want BOLT 12 offers, append these lines to lnd.conf, and restart LND:"]
        } else {
            let step = "Once the proxy is running, append these lines to lnd.conf, and restart LND. The cluster refuses \
                        the node until then.\n   Afterwards, LND forwards HTLCs only while the proxy is running.";
            [step].into_iter().chain(FRONT_NODE_LINES).collect()
        };
        if !self.offers.lines.is_empty() {
            lines.push("; For BOLT 12 offers (docs/setup.md#offers):");
            lines.extend(self.offers.lines.iter().map(String::as_str));
        }
        (lines.len() > 1).then(|| lines.join("\n     "))
    }

    /// Returns what the operator should change before creating offers. `macaroon` is the proxy's.
    pub(super) async fn offer_advice(&self, macaroon: &Path) -> anyhow::Result<Vec<String>> {
        let (mut advice, file) = (Vec::new(), read_or_empty(macaroon)?);
        if !self.offers.lines.is_empty() {
            advice.push("restart LND with the lines for offers below".to_owned());
        }
        if !self.suits(&encoded::macaroon(&file), OFFERS).await.map_err(explain)? {
            advice
                .push("name a new file as lnd.macaroon in proxy.toml, and run this command again".to_owned());
        }
        Ok(advice)
    }

    /// Returns whether this LND accepts one of a proxy's macaroons, or `None` if the proxy has none.
    pub(super) async fn accepts_any_macaroon(&self, config: &Document) -> anyhow::Result<Option<bool>> {
        let mut found = None;
        for (named, default, role) in [
            (config.file("lnd", "macaroon"), "mux-proxy.macaroon", PROXY),
            (None, "link.macaroon", LINK),
            (config.file("sending", "macaroon"), "paying.macaroon", PAYING),
            (config.file("sending", "caller_macaroon"), "tracking.macaroon", TRACKING),
        ] {
            let path = named.unwrap_or_else(|| config.path.with_file_name(default));
            let macaroon = encoded::macaroon(&std::fs::read(path).unwrap_or_default()).into_owned();
            if encoded::is_of_lnd(&macaroon) {
                let denied = self.admin.denied_methods(&macaroon, role).await.map_err(explain)?;
                if denied.len() < role.methods.len() {
                    return Ok(Some(true));
                }
                found = Some(false);
            }
        }
        Ok(found)
    }

    /// Revokes the macaroons of the join file. The link's comes last, so that a failure leaves the node receiving.
    async fn revoke_replicas(&self, config: &Document) -> anyhow::Result<()> {
        let link = config.path.with_file_name("link.macaroon");
        for (role, path) in [(TRACKING, config.file("sending", "caller_macaroon")), (LINK, Some(link))] {
            self.admin.revoke(role).await.map_err(explain)?;
            let Some(path) = path else { continue };
            let old = encoded::macaroon(&read_or_empty(&path)?).into_owned();
            if encoded::is_of_lnd(&old) && self.suits(&old, role).await.map_err(explain)? {
                let why = "this macaroon stays valid, because it has a root key of your own: pass the id from `lncli \
                           printmacaroon` to `lncli deletemacaroonid`, and repeat the command";
                return Err(at(&path, why));
            }
        }
        Ok(())
    }

    /// Brings all macaroons up to date, and returns those for the replicas: the link's, and the one for payments.
    pub(super) async fn bake_all(
        &self,
        options: &SetupOptions,
        config: &Document,
        files: &mut Files,
    ) -> anyhow::Result<(Vec<u8>, Option<Vec<u8>>)> {
        if options.replace_macaroons {
            self.revoke_replicas(config).await?;
        }
        for (section, role, extra) in [("lnd", PROXY, Some(OFFERS)), ("sending", PAYING, None)] {
            if let Some(path) = config.file(section, "macaroon") {
                self.update(&path, role, extra, config, files).await?;
            }
        }
        let (path, extra) =
            (config.path.with_file_name("link.macaroon"), options.take_over.then_some(TAKE_OVER));
        let link = self.update(&path, LINK, extra, config, files).await?;
        let Some(path) = config.file("sending", "caller_macaroon") else { return Ok((link, None)) };
        Ok((link, Some(self.update(&path, TRACKING, None, config, files).await?)))
    }

    /// Returns the macaroon in `path`, after replacing it if it does not suit `role` and `extra`.
    async fn update(
        &self,
        path: &Path,
        role: MacaroonRole,
        extra: Option<MacaroonRole>,
        config: &Document,
        files: &mut Files,
    ) -> anyhow::Result<Vec<u8>> {
        let old = encoded::macaroon(&read_or_empty(path)?).into_owned();
        let is_macaroon = encoded::is_of_lnd(&old);
        // A wrong path in proxy.toml must not destroy one of LND's own files.
        let is_own = is_macaroon && path.parent() == config.path.parent() && path != self.conf.admin_macaroon;
        if is_macaroon && self.suits(&old, role).await.map_err(explain)? {
            let is_current = match extra {
                // Offers are optional, so a file that cannot be replaced need not permit them.
                Some(extra) if extra == OFFERS && (!is_own || path.is_symlink()) => true,
                Some(extra) => self.suits(&old, extra).await.map_err(explain)?,
                None => true,
            };
            if is_current {
                return Ok(old);
            }
        }
        if !old.is_empty() && !is_own {
            let why = "this file lacks the right permissions, and may have other uses: name a new file in proxy.toml";
            return Err(at(path, why));
        }
        let new = self.admin.bake(role, extra).await.map_err(explain)?;
        files.write(path, &new)?;
        Ok(new)
    }

    async fn suits(&self, macaroon: &[u8], role: MacaroonRole) -> Result<bool, LndError> {
        // No macaroon that can pay may enter the join file.
        if [LINK, TRACKING].contains(&role) && self.admin.denied_methods(macaroon, PAYING).await?.is_empty() {
            return Ok(false);
        }
        Ok(self.admin.denied_methods(macaroon, role).await?.is_empty())
    }
}

fn explain(error: LndError) -> anyhow::Error {
    const ADDRESS: &str = "if LND's gRPC address is not in lnd.conf, pass --lnd-option rpclisten=HOST:PORT";
    match error {
        LndError::Refused(Refusal::Macaroon { reason, .. }) => {
            anyhow!(
                "LND rejects the admin macaroon ({reason}): pass --lnd-option adminmacaroonpath=FILE, or the \
                 configfile of this LND if several share the directory"
            )
        }
        LndError::Refused(
            Refusal::MacaroonFile { path, reason } | Refusal::CertificateFile { path, reason },
        ) => at(
            &path,
            format!(
                "{reason}: check that LND uses this file and that you are LND's user, or set the path with --lnd-option"
            ),
        ),
        LndError::Refused(Refusal::Certificate { endpoint, path }) => {
            anyhow!("{endpoint} does not present {}, so it may be another node: {ADDRESS}", path.display())
        }
        LndError::Unreachable { endpoint, reason } => {
            anyhow!("cannot reach LND at {endpoint} ({reason}): start it; {ADDRESS}")
        }
        LndError::Rpc { message, .. }
            if message.contains("must be an existing URI") || message.contains("no permissions found") =>
        {
            anyhow!(
                "this LND lacks calls that the cluster needs: use a release, or build it with the tags chainrpc and invoicesrpc"
            )
        }
        LndError::NotActive { endpoint, state } if !matches!(state, "LOCKED" | "NON_EXISTING") => {
            anyhow!(
                "LND at {endpoint} is starting, syncing or a standby: run this command again when it is active"
            )
        }
        other => anyhow!("{other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_inactive_node_says_to_unlock_it_or_to_run_setup_again() {
        let text =
            |state| explain(LndError::NotActive { endpoint: "lnd:10009".to_owned(), state }).to_string();
        assert!(text("RPC_ACTIVE").contains("run this command again"));
        assert!(text("LOCKED").contains("lncli unlock"));
    }
}
