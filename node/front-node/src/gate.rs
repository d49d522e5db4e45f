//! The preflight checks, which decide whether an LND may be used as a front node.
//!
//! A node that fails a check could lose funds or freeze payments. The checks therefore run for every connection and
//! every new stream, and each error says what the operator must change.

use super::error::Refusal;
use anyhow::anyhow;
use mux_machine::types::NodePubkey;
use mux_proto::lnrpc::GetInfoResponse;
use std::str::FromStr;

/// The first 0.20.x release that keeps holding intercepted on-chain HTLCs.
const MINIMUM: NodeVersion = NodeVersion { major: 0, minor: 20, patch: 2 };

/// A release that is newer than the minimum, but still drops intercepted on-chain HTLCs.
const EXCLUDED: NodeVersion = NodeVersion { major: 0, minor: 21, patch: 0 };

/// The text before the version of a Core Lightning node. Replicas that do not know CLN's limits refuse such a version.
#[doc(hidden)]
pub const CLN_PREFIX: &str = "Core Lightning ";

/// The text after the version of a Core Lightning node whose plugin cannot read the time of a block.
#[doc(hidden)]
pub const OLD_PLUGIN_SUFFIX: &str = " with mux-cln-plugin 0.7.0";

/// Returns whether a Core Lightning node's plugin or proxy is too old to report the time of its last block.
#[doc(hidden)]
#[must_use]
pub fn lacks_block_time(info: &GetInfoResponse) -> bool {
    let has_old_proxy =
        info.version.starts_with(CLN_PREFIX) && info.synced_to_chain && info.best_header_timestamp == 0;
    has_old_proxy || info.version.ends_with(OLD_PLUGIN_SUFFIX)
}

/// The year and month of the first CLN release that lists its coin movements.
const CLN_MINIMUM: (u32, u32) = (25, 9);

/// Checks a version that CLN reports, such as `v26.06.6` or `25.09rc1-modded`. The error says what to do.
#[doc(hidden)]
pub fn check_cln_version(version: &str) -> anyhow::Result<()> {
    let is_usable = cln_release(version).is_some_and(|release| release >= CLN_MINIMUM);
    if is_usable {
        Ok(())
    } else {
        Err(anyhow!("{CLN_PREFIX}{version} cannot be used: upgrade it to 25.09 or later"))
    }
}

/// Returns whether this CLN crashes at every start once it has stopped with a blinded HTLC in its hook
/// (ElementsProject/lightning#8974).
#[doc(hidden)]
#[must_use]
pub fn cannot_hold_blinded(cln_version: &str) -> bool {
    cln_release(cln_version).is_some_and(|release| release < (26, 4))
}

fn cln_release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.trim_start_matches('v').split(|c: char| !c.is_ascii_digit()).map(str::parse);
    numbers.next()?.ok().zip(numbers.next()?.ok())
}

/// An LND version number, parsed from a text such as `0.21.1-beta commit=v0.21.1-beta`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeVersion {
    /// The major version, which is 0 in all releases so far.
    pub major: u32,
    /// The minor version.
    pub minor: u32,
    /// The patch version.
    pub patch: u32,
}

/// The error for a version text that does not start with three numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid version: expected MAJOR.MINOR.PATCH")]
pub struct ParseVersionError;

impl FromStr for NodeVersion {
    type Err = ParseVersionError;

    fn from_str(text: &str) -> Result<Self, ParseVersionError> {
        let text = text.trim().trim_start_matches('v');
        let numbers = text.split(['-', ' ', '+']).next().unwrap_or_default();
        let mut parts = numbers.split('.').map(|part| part.parse().map_err(|_| ParseVersionError));
        let mut next = || parts.next().unwrap_or(Err(ParseVersionError));
        Ok(Self { major: next()?, minor: next()?, patch: next()? })
    }
}

impl NodeVersion {
    /// Returns whether this release keeps holding intercepted HTLCs after they go on chain.
    #[must_use]
    pub fn is_safe(self) -> bool {
        self >= MINIMUM && self != EXCLUDED
    }
}

/// Returns whether a peer can stop the interceptor of an LND with this version. An HTLC whose auto-fail height overflows
/// 32 signed bits ends the event loop in htlcswitch/interceptable_switch.go, which no client can prevent. Such a node
/// only causes a warning, because earlier releases of the cluster accepted it.
#[doc(hidden)]
#[must_use]
pub fn can_peer_stop_interceptor(version: &str) -> bool {
    let is_affected =
        |NodeVersion { major, minor, patch }| matches!((major, minor, patch), (0, 20, ..=2) | (0, 21, ..=1));
    version.parse().is_ok_and(is_affected)
}

/// The warning for [`can_peer_stop_interceptor`].
#[doc(hidden)]
pub const STOPPABLE_INTERCEPTOR: &str = "a peer can stop all forwards and settlements on this version of LND with one HTLC: upgrade LND to 0.21.2";

/// Checks a node's public key, network, version and flags.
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
    // A proxy checks the version of its Core Lightning node, because that depends on the calls that the proxy makes.
    if !info.version.starts_with(CLN_PREFIX)
        && !info.version.parse::<NodeVersion>().is_ok_and(NodeVersion::is_safe)
    {
        return Err(Refusal::Version { actual: info.version.clone() });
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
            version: "0.21.1-beta commit=v0.21.1-beta".into(),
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

    #[test]
    fn cln_must_be_25_09_or_newer_and_its_version_is_not_parsed_as_an_lnd_version() {
        for (version, is_usable) in [
            ("v25.09", true),
            ("26.06rc1-modded", true),
            ("v25.05.1", false),
            ("v0.12.1", false),
            ("basedon", false),
        ] {
            assert_eq!(check_cln_version(version).is_ok(), is_usable, "{version}");
        }
        let reported = format!("{CLN_PREFIX}v26.06.6");
        assert!(reported.parse::<NodeVersion>().is_err(), "0.6.0 would accept the node");
        assert_eq!(refusal(|i| i.version = reported), None);
    }

    #[test]
    fn lnd_releases_in_which_a_peer_can_stop_the_interceptor_are_detected() {
        let versions = ["0.20.2-beta", "0.21.1-beta", "0.20.3-beta", "0.21.2-beta", "Core Lightning v26.06"];
        assert_eq!(versions.map(can_peer_stop_interceptor), [true, true, false, false, false]);
    }

    #[test]
    fn lnd_releases_that_drop_intercepted_on_chain_htlcs_are_refused() {
        for version in ["0.20.1-beta", "0.19.3-beta commit=x", "0.21.0-beta commit=v0.21.0-beta", "", "beta"]
        {
            let refused = refusal(|i| i.version = version.into());
            assert!(matches!(refused, Some(Refusal::Version { .. })), "{version}");
        }
        for version in ["0.20.2-beta", "0.20.3-beta", "0.21.1-beta", "0.21.99-beta", "v1.0.0"] {
            assert_eq!(refusal(|i| i.version = version.into()), None, "{version}");
        }
    }
}
