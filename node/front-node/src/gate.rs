//! The preflight checks, which decide whether an LND may be used as a front node.
//!
//! A node that fails a check could lose funds or freeze payments. The checks therefore run for every connection and
//! every new stream, and each error says what the operator must change.

use super::error::Refusal;
use mux_machine::types::NodePubkey;
use mux_proto::lnrpc::GetInfoResponse;

/// Checks a node's public key, network and flags. An old release is refused only when a node is added: see
/// [`NodeRelease`](crate::NodeRelease).
///
/// # Errors
/// The first [`Refusal`] that applies.
pub fn check(
    info: &GetInfoResponse,
    expected: &NodePubkey,
    network: &str,
    endpoint: &str,
) -> Result<(), Refusal> {
    if info.identity_pubkey.parse::<NodePubkey>().as_ref() != Ok(expected) {
        return Err(Refusal::WrongPubkey {
            endpoint: endpoint.to_owned(),
            expected: *expected,
            actual: info.identity_pubkey.clone(),
        });
    }
    let actual = info.chains.first().map_or("an unknown network", |chain| chain.network.as_str());
    if actual != network {
        return Err(Refusal::WrongNetwork { expected: network.to_owned(), actual: actual.to_owned() });
    }
    if !info.require_htlc_interceptor {
        return Err(Refusal::InterceptorNotRequired);
    }
    if !info.store_final_htlc_resolutions {
        return Err(Refusal::ResolutionsNotStored);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::Chain;

    const NODE: NodePubkey = NodePubkey([2; 33]);

    fn good() -> GetInfoResponse {
        GetInfoResponse {
            identity_pubkey: NODE.to_string(),
            chains: vec![Chain { network: "regtest".into(), ..Chain::default() }],
            require_htlc_interceptor: true,
            store_final_htlc_resolutions: true,
            ..GetInfoResponse::default()
        }
    }

    fn refusal(change: impl FnOnce(&mut GetInfoResponse)) -> Option<Refusal> {
        let mut info = good();
        change(&mut info);
        check(&info, &NODE, "regtest", "a:1").err()
    }

    #[test]
    fn a_correctly_configured_node_passes_the_preflight_checks() {
        assert_eq!(refusal(|_| ()), None);
    }

    #[test]
    fn a_node_with_a_wrong_pubkey_or_network_or_a_missing_flag_is_refused() {
        let other = NodePubkey([3; 33]).to_string();
        assert!(matches!(refusal(|i| i.identity_pubkey = other), Some(Refusal::WrongPubkey { .. })));
        assert!(matches!(refusal(|i| i.identity_pubkey.clear()), Some(Refusal::WrongPubkey { .. })));
        assert!(matches!(refusal(|i| i.chains.clear()), Some(Refusal::WrongNetwork { .. })));
        assert!(matches!(
            refusal(|i| i.chains[0].network = "mainnet".into()),
            Some(Refusal::WrongNetwork { .. })
        ));
        assert_eq!(refusal(|i| i.require_htlc_interceptor = false), Some(Refusal::InterceptorNotRequired));
        assert_eq!(refusal(|i| i.store_final_htlc_resolutions = false), Some(Refusal::ResolutionsNotStored));
    }
}
