//! `muxcli firewall …`.
//!
//! * `args` has the command line, and `source` calls a replica or a proxy.
//! * `rules` and `status` format the output.
//! * `import` reads circuitbreaker's database.

mod args;
mod import;
mod rules;
mod source;
mod status;

pub(super) use args::FirewallArgs;

use super::args::ConnectionArgs;
use super::failure::Failure;
use super::output::note;
use crate::formats::Formats;
use args::{FirewallCommand, HistoryArgs, LimitArgs};
use mux_proto::mux::v1::{FirewallRules, ListForwardsRequest, ListedPeer, UpdateFirewallRulesRequest};
use mux_raft::types::NodePubkey;
use muxd_firewall::rules::{Limit, Rules, Scope};
use muxd_firewall::store::PAGE_MAX;
use muxd_firewall::text::Maximum;
use source::Source;
use std::time::{Duration, SystemTime};

/// The number of limits or peers in one request. Any 25 changes fit into one entry of the Raft log.
const CHANGES_PER_CALL: usize = 25;

pub(super) async fn run(
    args: &FirewallArgs,
    target: &ConnectionArgs,
    as_json: bool,
    formats: &dyn Formats,
) -> Result<String, Failure> {
    let connect = || Source::connect(args.proxy_config.as_deref(), target);
    let (mut source, updates);
    match &args.command {
        FirewallCommand::Status { front_node } => {
            return status::summary(&connect().await?.status(front_node, false).await?, as_json);
        }
        FirewallCommand::Peers { front_node } => {
            return status::peers(&connect().await?.status(front_node, true).await?, as_json);
        }
        FirewallCommand::History(args) => return history(&mut connect().await?, args, as_json).await,
        FirewallCommand::Rules => (source, updates) = (connect().await?, Vec::new()),
        FirewallCommand::Settings(args) => {
            let change = args
                .to_proto()
                .map(|settings| set(FirewallRules { settings: Some(settings), ..Default::default() }));
            (source, updates) = (connect().await?, change.into_iter().collect());
        }
        FirewallCommand::Set(args) => {
            let scope = args.scope.parse()?;
            source = connect().await?;
            updates = set_limits([(scope, changed_limit(&source.rules().await?, scope, args))]);
        }
        FirewallCommand::Clear(args) => {
            let clear_limits = vec![args.parse()?.into()];
            (source, updates) =
                (connect().await?, vec![UpdateFirewallRulesRequest { clear_limits, ..Default::default() }]);
        }
        FirewallCommand::Allow { peers } => {
            (source, updates) = (connect().await?, list_peers(peers, Some(true)))
        }
        FirewallCommand::Deny { peers } => {
            (source, updates) = (connect().await?, list_peers(peers, Some(false)))
        }
        FirewallCommand::Unlist { peers } => (source, updates) = (connect().await?, list_peers(peers, None)),
        FirewallCommand::Import { file, toml: true } => {
            return Ok(import::to_toml(&import::read(file, formats)?));
        }
        FirewallCommand::Import { file, toml: false } => {
            updates = set_limits(import::read(file, formats)?);
            source = connect().await?;
        }
    }
    let rules = source.update(updates).await?;
    match &args.command {
        FirewallCommand::Set(_) | FirewallCommand::Import { .. } if !rules.enforce => {
            note(
                "The firewall only observes. To enforce the limits, run: muxcli firewall settings --enforce true",
            );
        }
        FirewallCommand::Allow { .. } | FirewallCommand::Deny { .. } if !rules.channel_policy => {
            note(
                "The lists have no effect yet. To apply them, run: muxcli firewall settings --channel-policy true",
            );
        }
        _ => {}
    }
    Ok(rules::render(&rules, as_json))
}

fn set(rules: FirewallRules) -> UpdateFirewallRulesRequest {
    UpdateFirewallRulesRequest { set: Some(rules), ..Default::default() }
}

fn set_limits(limits: impl IntoIterator<Item = (Scope, Limit)>) -> Vec<UpdateFirewallRulesRequest> {
    let limits: Vec<_> = limits.into_iter().map(|(scope, limit)| limit.to_proto(scope)).collect();
    limits
        .chunks(CHANGES_PER_CALL)
        .map(|limits| set(FirewallRules { limits: limits.to_vec(), ..Default::default() }))
        .collect()
}

/// Puts peers on the allow or deny list, or takes them off both.
fn list_peers(peers: &[NodePubkey], allowed: Option<bool>) -> Vec<UpdateFirewallRulesRequest> {
    let request = |peers: &[NodePubkey]| {
        let keys = peers.iter().map(|peer| peer.0.to_vec().into());
        match allowed {
            Some(allowed) => set(FirewallRules {
                listed_peers: keys.map(|peer| ListedPeer { peer, allowed }).collect(),
                ..Default::default()
            }),
            None => UpdateFirewallRulesRequest { unlist_peers: keys.collect(), ..Default::default() },
        }
    };
    peers.chunks(CHANGES_PER_CALL).map(request).collect()
}

/// Returns the limit that applies to the scope now, with the given flags applied.
fn changed_limit(rules: &Rules, scope: Scope, args: &LimitArgs) -> Limit {
    let current = rules.limit_for(scope).map(|(_, limit)| limit).unwrap_or_default();
    let given_or = |given: Option<Maximum>, current| given.map_or(current, |given| given.0);
    Limit {
        mode: args.mode.unwrap_or(current.mode),
        max_pending: given_or(args.max_pending, current.max_pending),
        max_hourly_rate: given_or(args.max_hourly_rate, current.max_hourly_rate),
        max_pending_msat: given_or(args.max_pending_amount, current.max_pending_msat),
        max_htlc_msat: given_or(args.max_htlc_amount, current.max_htlc_msat),
    }
}

async fn history(source: &mut Source, args: &HistoryArgs, as_json: bool) -> Result<String, Failure> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let since = args.since.map_or(Duration::ZERO, |secs| now.saturating_sub(Duration::from_secs(secs)));
    let mut request = ListForwardsRequest {
        front_node: args.front_node.clone(),
        peer: args.peer.map(|peer| peer.0.to_vec().into()).unwrap_or_default(),
        since_ns: u64::try_from(since.as_nanos()).unwrap_or(u64::MAX),
        ..Default::default()
    };
    let mut forwards = Vec::new();
    while forwards.len() < args.limit {
        request.limit = u32::try_from(args.limit - forwards.len()).unwrap_or(PAGE_MAX).min(PAGE_MAX);
        let page = source.forwards(request.clone()).await?;
        let Some(oldest) = page.last() else { break };
        request.before_ns = oldest.resolved_at_ns;
        forwards.extend(page);
    }
    Ok(status::history(&forwards, as_json))
}
