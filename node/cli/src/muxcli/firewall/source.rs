//! Calls the firewall API of a cluster, or of one proxy.

use crate::muxcli::args::ConnectionArgs;
use crate::muxcli::connect::{Client, FirewallApi};
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::warn;
use mux_proto::mux::v1::{
    FirewallRules, FirewallStatus, Forward, GetFirewallRulesRequest, GetFirewallStatusRequest,
    ListForwardsRequest, UpdateFirewallRulesRequest,
};
use muxd_firewall::rules::Rules;
use muxd_front_node::{LndClient, LndError};
use muxd_proxy::ProxyConfig;
use std::path::Path;

pub(super) enum Source {
    Cluster(Box<Client>),
    Proxy(Box<LndClient>),
}

impl Source {
    pub(super) async fn connect(
        proxy_config: Option<&Path>,
        target: &ConnectionArgs,
    ) -> Result<Self, Failure> {
        let Some(path) = proxy_config else {
            return Ok(Self::Cluster(Box::new(Client::connect(target).await?)));
        };
        let (config, _) = ProxyConfig::load(path, &[]).map_err(|error| Failure::Usage(error.to_string()))?;
        let no_listener =
            || Failure::Usage(format!("{}: set firewall.listen, and reload the proxy", path.display()));
        let client = config.firewall_dialer().ok_or_else(no_listener)?.connect_unchecked().await;
        Ok(Self::Proxy(Box::new(client.map_err(failure)?)))
    }

    pub(super) async fn rules(&mut self) -> Result<Rules, Failure> {
        parse(match self {
            Self::Proxy(proxy) => Some(proxy.firewall_rules().await.map_err(failure)?),
            Self::Cluster(client) => {
                client
                    .call(CallEffect::Reads, GetFirewallRulesRequest {}, FirewallApi::get_firewall_rules)
                    .await?
                    .rules
            }
        })
    }

    /// Sends the requests in order, and returns the resulting rules.
    pub(super) async fn update(
        &mut self,
        requests: Vec<UpdateFirewallRulesRequest>,
    ) -> Result<Rules, Failure> {
        let mut last = None;
        for request in requests {
            let Self::Cluster(client) = self else {
                return Err(Failure::Usage(
                    "--proxy-config cannot change rules: edit proxy.toml and reload the proxy or, with a cluster, call a replica".into(),
                ));
            };
            last =
                Some(client.call(CallEffect::Idempotent, request, FirewallApi::update_firewall_rules).await?);
        }
        let Some(last) = last else { return self.rules().await };
        warn(&last.warnings);
        parse(last.rules)
    }

    pub(super) async fn status(
        &mut self,
        front_node: &str,
        with_peers: bool,
    ) -> Result<Vec<FirewallStatus>, Failure> {
        match self {
            Self::Proxy(proxy) => {
                let status = proxy.firewall_status(with_peers).await.map_err(failure)?;
                Ok(vec![FirewallStatus { front_node: "local".into(), ..status }])
            }
            Self::Cluster(client) => {
                let request = GetFirewallStatusRequest { front_node: front_node.to_owned(), with_peers };
                Ok(client
                    .call(CallEffect::Reads, request, FirewallApi::get_firewall_status)
                    .await?
                    .front_nodes)
            }
        }
    }

    pub(super) async fn forwards(&mut self, request: ListForwardsRequest) -> Result<Vec<Forward>, Failure> {
        match self {
            Self::Proxy(proxy) => proxy.list_forwards(request).await.map_err(failure),
            Self::Cluster(client) => {
                Ok(client.call(CallEffect::Reads, request, FirewallApi::list_forwards).await?.forwards)
            }
        }
    }
}

fn parse(rules: Option<FirewallRules>) -> Result<Rules, Failure> {
    let rules = Rules::try_from(&rules.unwrap_or_default());
    rules.map_err(|error| Failure::Refused(format!("cannot read the rules ({error}): upgrade muxcli")))
}

fn failure(error: LndError) -> Failure {
    match error {
        LndError::Refused(_) => Failure::Refused(error.to_string()),
        _ => Failure::Unavailable(format!("the call to the proxy failed: {error}")),
    }
}
