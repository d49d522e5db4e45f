//! The format of the rules in the Raft log.
//!
//! Each setting, limit and listed peer is one named value, so that concurrent changes to different rules do not
//! overwrite each other. A value is a `FirewallRules` message with only that rule, and protobuf merges the messages.

use crate::rules::{RuleError, Rules, Scope, peer};
use mux_machine::machine::{FirewallChange, State};
use mux_machine::types::NodePubkey;
use mux_proto::mux::v1::{
    FirewallRules, FirewallScope, FirewallSettings, ListedPeer, UpdateFirewallRulesRequest,
};
use prost::Message as _;

/// The first byte of a name. It is followed by the setting's field number, the encoded scope, or the peer.
const SETTING: u8 = b's';
const LIMIT: u8 = b'l';
const LISTED_PEER: u8 = b'p';

/// Returns the rules in the replicated state. Settings that were never changed are absent.
#[must_use]
pub fn rules_in(state: &State) -> FirewallRules {
    let mut rules = FirewallRules::default();
    for value in state.cluster.firewall_rules() {
        // Cannot fail, because only `changes` creates values.
        let _ = rules.merge(value);
    }
    rules
}

/// Validates a request and converts it to changes of the replicated state. Removals come first.
///
/// # Errors
/// A rule in the request is invalid.
pub fn changes(request: &UpdateFirewallRulesRequest) -> Result<Vec<FirewallChange>, RuleError> {
    let given = request.set.clone().unwrap_or_default();
    let valid = Rules::try_from(&given)?;
    let none = FirewallRules::default;
    let set = |name, rule: FirewallRules| FirewallChange { name, value: Some(rule.encode_to_vec()) };
    let mut changes = Vec::new();
    for scope in &request.clear_limits {
        changes.push(FirewallChange { name: limit_name(scope.try_into()?), value: None });
    }
    for bytes in &request.unlist_peers {
        changes.push(FirewallChange { name: peer_name(peer("unlist_peers", bytes)?), value: None });
    }
    for (one, number) in each_setting(given.settings.unwrap_or_default()).into_iter().zip(1..) {
        if one != FirewallSettings::default() {
            changes.push(set(vec![SETTING, number], FirewallRules { settings: Some(one), ..none() }));
        }
    }
    for (scope, limit) in valid.limits {
        changes.push(set(limit_name(scope), FirewallRules { limits: vec![limit.to_proto(scope)], ..none() }));
    }
    for (peer, allowed) in valid.listed_peers {
        let listed_peers = vec![ListedPeer { peer: peer.0.to_vec().into(), allowed }];
        changes.push(set(peer_name(peer), FirewallRules { listed_peers, ..none() }));
    }
    Ok(changes)
}

fn limit_name(scope: Scope) -> Vec<u8> {
    [vec![LIMIT], FirewallScope::from(scope).encode_to_vec()].concat()
}

fn peer_name(peer: NodePubkey) -> Vec<u8> {
    [&[LISTED_PEER][..], &peer.0].concat()
}

/// Splits the settings into one message per field, in the order of the field numbers.
fn each_setting(all: FirewallSettings) -> [FirewallSettings; 10] {
    macro_rules! split {
        ($($field:ident),*) => {{
            // The pattern is exhaustive, so a new setting cannot be forgotten.
            let FirewallSettings { $($field),* } = all;
            [$(FirewallSettings { $field, ..FirewallSettings::default() }),*]
        }};
    }
    split!(
        enforce,
        reserved_slots_percent,
        reserved_liquidity_percent,
        queue_max_secs,
        queue_max_htlcs,
        channel_policy,
        channel_min_size_sat,
        channel_min_htlc_msat,
        channel_min_score,
        channel_allow_list_only
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{Limit, Mode};
    use mux_machine::machine::{Command, Envelope, LogPosition, model::archive::EmptyArchive};

    const PEER: NodePubkey = NodePubkey([2; 33]);

    fn setting(settings: FirewallSettings) -> UpdateFirewallRulesRequest {
        let set = FirewallRules { settings: Some(settings), ..Default::default() };
        UpdateFirewallRulesRequest { set: Some(set), ..Default::default() }
    }

    #[test]
    fn an_update_changes_only_the_rules_that_it_names() {
        let mut state = State::default();
        let mut commit = |command: Command| {
            let at = LogPosition { term: 1, index: state.applied().index + 1 };
            let entry = Envelope { format: command.level(), time_ms: 1, request_id: None, command };
            state.apply(at, Some(&entry), &EmptyArchive).unwrap();
            Rules::try_from(&rules_in(&state)).unwrap()
        };
        commit(Command::raise_feature_level());
        let mut update = |request| commit(Command::ChangeFirewall { changes: changes(&request).unwrap() });
        let block = Limit { mode: Mode::Block, ..Limit::default() };
        let mut expected = Rules {
            enforce: true,
            reserved_slots_percent: 0,
            limits: [(Scope::Incoming(None), block), (Scope::Pair(PEER, PEER), block)].into(),
            listed_peers: [(PEER, false)].into(),
            ..Rules::default()
        };
        let all = UpdateFirewallRulesRequest { set: Some((&expected).into()), ..Default::default() };
        assert_eq!(update(all), expected);

        let mut request = setting(FirewallSettings { enforce: Some(false), ..Default::default() });
        request.clear_limits.push(Scope::Incoming(None).into());
        request.unlist_peers.push(PEER.0.to_vec().into());
        expected.limits.remove(&Scope::Incoming(None));
        assert_eq!(update(request), Rules { enforce: false, listed_peers: [].into(), ..expected });
    }

    #[test]
    fn the_stored_format_is_stable() {
        let mut request = setting(FirewallSettings { queue_max_secs: Some(9), ..Default::default() });
        request.clear_limits.push(Scope::Outgoing(None).into());
        let expected = [
            FirewallChange { name: vec![b'l', 8, 1], value: None },
            FirewallChange { name: vec![b's', 4], value: Some(vec![10, 2, 32, 9]) },
        ];
        assert_eq!(changes(&request).unwrap(), expected);
    }

    #[test]
    fn an_invalid_rule_is_refused_with_its_field() {
        let field = |request| changes(&request).unwrap_err().field;
        let percent = FirewallSettings { reserved_slots_percent: Some(101), ..Default::default() };
        assert_eq!(field(setting(percent)), "reserved_slots_percent");
        let with_limit = |change: fn(&mut mux_proto::mux::v1::FirewallLimit)| {
            let mut limit = Limit::default().to_proto(Scope::Pair(PEER, PEER));
            change(&mut limit);
            let set = FirewallRules { limits: vec![limit], ..Default::default() };
            field(UpdateFirewallRulesRequest { set: Some(set), ..Default::default() })
        };
        assert_eq!(with_limit(|limit| limit.max_pending = Some(0)), "max_pending");
        assert_eq!(with_limit(|limit| limit.mode = 9), "mode");
        assert_eq!(with_limit(|limit| limit.scope = None), "scope");
        assert_eq!(with_limit(|limit| limit.scope.as_mut().unwrap().direction = 0), "scope");
        assert_eq!(
            with_limit(|limit| limit.scope.as_mut().unwrap().outgoing_peer.truncate(3)),
            "outgoing_peer"
        );
    }
}
