mod wording;

pub use wording::RENEW_JOIN_FILE;

use mux_machine::machine::level::OutdatedProgram;
use mux_machine::types::NodePubkey;
use std::path::PathBuf;
use tonic::{Code, Status};

/// An error from a connection or call to LND. [`LndError::Refused`] needs an operator. The other errors are temporary
/// or routine.
#[derive(Debug, thiserror::Error)]
pub enum LndError {
    /// LND is reachable, but must not be used until an operator corrects a problem.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The connection failed.
    #[error("cannot reach {endpoint}: {reason}")]
    Unreachable {
        /// The endpoint's `host:port`.
        endpoint: String,
        /// The cause of the failure.
        reason: String,
    },
    /// LND runs but serves no RPCs yet (starting, locked, or a standby of its own leader election).
    #[error("the node at {endpoint} {}", wording::inactive_state(.state))]
    NotActive {
        /// The endpoint's `host:port`.
        endpoint: String,
        /// LND's `WalletState`.
        state: &'static str,
    },
    /// The call timed out.
    #[error("{} timed out after {deadline_ms} ms", wording::call_name(.call))]
    Deadline {
        /// The name of the RPC.
        call: &'static str,
        /// The timeout in milliseconds.
        deadline_ms: u64,
    },
    /// LND answered with an error.
    #[error("{}", wording::failed_call(.call, *.code, .message))]
    Rpc {
        /// The name of the RPC.
        call: &'static str,
        /// The gRPC status code. LND uses `Unknown` for most errors.
        code: Code,
        /// LND's error message.
        message: String,
    },
    /// The proxy now delivers the cluster's HTLCs to another replica.
    #[error("the proxy now delivers HTLCs to another replica")]
    Replaced,
}

/// A reason why a front node must not be used. Each message says what the operator must change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The node has a different public key than the configured one.
    #[error(
        "the node at {endpoint} is {actual}, not {expected}: correct the pubkey or the endpoint in the configuration"
    )]
    WrongPubkey {
        /// The endpoint's `host:port`.
        endpoint: String,
        /// The configured public key.
        expected: NodePubkey,
        /// The public key that the node reported.
        actual: String,
    },
    /// The node is on a different Bitcoin network.
    #[error(
        "the node runs on {actual}, this cluster on {expected}: if the cluster is new, create it again in an empty directory with \
         `muxd init --network {actual}`; otherwise use a node on {expected}"
    )]
    WrongNetwork {
        /// The cluster's network.
        expected: String,
        /// The node's network.
        actual: String,
    },
    /// Another implementation has taken the place of the one that this connection knows.
    #[error("the node has changed between LND and Core Lightning; reconnecting")]
    OtherImplementation,
    /// The proxy is older than the previous release.
    #[error(transparent)]
    Outdated(OutdatedProgram),
    /// The endpoint is a proxy's listener for another interceptor.
    #[error(
        "{endpoint} is a proxy's port for another interceptor: use the address in the proxy's cluster.listen"
    )]
    InterceptorsPort {
        /// The endpoint's `host:port`.
        endpoint: String,
    },
    /// LND runs without `--requireinterceptor`, so it would resume held HTLCs whenever a link is down.
    #[error("LND runs without --requireinterceptor: add it to the node's flags and restart the node")]
    InterceptorNotRequired,
    /// LND runs without macaroons, so any client of its proxy could spend the node's funds.
    #[error(
        "LND runs with --no-macaroons, so the proxy would give every client full access to it: remove that flag and restart the node"
    )]
    NoMacaroons,
    /// LND does not store final HTLC resolutions, so the cluster could not look them up.
    #[error(
        "LND runs without --store-final-htlc-resolutions: add it to the node's flags and restart the node"
    )]
    ResolutionsNotStored,
    /// The certificate file cannot be used, or does not admit a certificate for a specific reason.
    #[error("certificate file {path}: {reason}: {}", wording::renew_certificate(.path))]
    CertificateFile {
        /// The configured path.
        path: PathBuf,
        /// Why the file is unusable.
        reason: String,
    },
    /// The certificate presented is not the pinned one.
    #[error(
        "the certificate that {endpoint} presents is not the one in {path}, nor a server certificate from a CA in that file: check the \
         address; if it is right, {}",
        wording::renew_certificate(.path)
    )]
    Certificate {
        /// The endpoint's `host:port`.
        endpoint: String,
        /// The file with the pinned certificate.
        path: PathBuf,
    },
    /// The macaroon file cannot be used.
    #[error("macaroon file {path}: {reason}: set `macaroon` to a macaroon that was baked on this node")]
    MacaroonFile {
        /// The configured path.
        path: PathBuf,
        /// Why the file is unusable.
        reason: String,
    },
    /// LND rejects the macaroon, either entirely or for this call.
    #[error("{}", wording::refused_macaroon(.call, .reason))]
    Macaroon {
        /// The name of the RPC.
        call: &'static str,
        /// LND's error message.
        reason: String,
    },
}

/// The part of a front node that is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The endpoint, which is a proxy or the node itself, accepts no connection.
    Endpoint,
    /// The endpoint responds, but the node is locked or starting, or its proxy cannot use it.
    Node,
}

/// The reason for a proxy that marks its responses with [`REFUSED`](crate::REFUSED).
pub(crate) const PROXY_REFUSES: &str =
    "the proxy at this address cannot use its LND: see the proxy's log output";

/// The prefixes of the errors with which a running proxy says that it lacks its node. Never reword them.
const PROXY_LACKS_NODE: [&str; 4] = [
    "the proxy cannot reach its Lightning node",
    "the proxy's connection to LND failed",
    "the proxy's interceptor stream to LND ended",
    "cannot reach Core Lightning's plugin",
];

/// LND's error for a second client of the interceptor stream.
const SLOT_TAKEN: &str = "interceptor already exists";

/// The prefixes of LND's errors while it is a standby, locked or starting (`rpcperms/interceptor.go`), with its state.
const NOT_SERVING: [(&str, &str); 3] = [
    ("waiting to start", "WAITING_TO_START"),
    ("wallet locked", "LOCKED"),
    ("wallet not created", "NON_EXISTING"),
];

/// A fragment of LND's error for `LookupHtlcResolution` when it does not store final resolutions.
pub const NO_RECORDS: &str = "--store-final-htlc-resolutions=false";

/// The text that identifies errors from LND subsystems that are still starting. The shorter "in the process of" would
/// also match the error for a channel that is being force-closed.
const STARTING: &str = "in the process of starting";

/// The prefix of LND's error for a call without a macaroon.
const NO_MACAROON: &str = "expected 1 macaroon";

/// The prefixes of LND's errors for rejected macaroons, which have the code `Unknown`. They come from LND's packages
/// `macaroons` and `rpcperms`, and from the libraries `macaroon` and `macaroon-bakery`.
const BAD_MACAROON: [&str; 10] = [
    NO_MACAROON,
    // The data is not a macaroon, or is truncated.
    "cannot determine data format of binary-encoded macaroon",
    "unmarshal v1: ",
    "unmarshal v2: ",
    // The macaroon was not issued by an LND.
    "unknown macaroon version",
    "invalid ID",
    // The macaroon belongs to another node, or was revoked.
    "verification failed: ",
    "cannot retrieve macaroon: ",
    // The macaroon does not permit this call or this address, or has expired.
    "permission denied",
    "caveat \"",
];

impl LndError {
    /// Classifies the status that LND or the transport returned for `call`.
    #[must_use]
    pub fn from_status(call: &'static str, endpoint: &str, status: &Status) -> Self {
        let message = status.message();
        let begins_with = |words: &&str| message.starts_with(words);
        if BAD_MACAROON.iter().any(begins_with) || status.code() == Code::Unauthenticated {
            return Refusal::Macaroon { call, reason: message.to_owned() }.into();
        }
        if message.contains(NO_RECORDS) {
            return Refusal::ResolutionsNotStored.into();
        }
        if let Some((_, state)) = NOT_SERVING.into_iter().find(|(prefix, _)| message.starts_with(*prefix)) {
            return Self::NotActive { endpoint: endpoint.to_owned(), state };
        }
        if message.contains(STARTING) {
            return Self::NotActive { endpoint: endpoint.to_owned(), state: "not serving RPCs" };
        }
        Self::Rpc { call, code: status.code(), message: message.to_owned() }
    }

    /// Returns what is down, if the error shows it. A timeout does not, because a proxy waits for its node.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        match self {
            Self::Unreachable { reason, .. } if reason != PROXY_REFUSES => Some(Outage::Endpoint),
            Self::Unreachable { .. } | Self::NotActive { .. } => Some(Outage::Node),
            Self::Rpc { message, .. } => {
                PROXY_LACKS_NODE.iter().any(|prefix| message.starts_with(*prefix)).then_some(Outage::Node)
            }
            Self::Refused(_) | Self::Deadline { .. } | Self::Replaced => None,
        }
    }

    /// Returns whether another client holds the interceptor slot.
    #[must_use]
    pub fn is_slot_taken(&self) -> bool {
        matches!(self, Self::Rpc { message, .. } if message.contains(SLOT_TAKEN))
    }

    /// Returns whether a close failed because LND has already broadcast its commitment.
    pub(crate) fn is_closing_already(&self) -> bool {
        matches!(self, Self::Rpc { message, .. } if message == "channel is already in the process of being force closed")
    }

    /// Returns whether a close failed because a closing transaction has confirmed.
    pub(crate) fn is_closed_already(&self) -> bool {
        matches!(self, Self::Rpc { message, .. } if message == "channel not found")
    }

    /// Returns whether `AddInvoice` failed because LND has an invoice with that hash.
    pub(crate) fn is_duplicate_invoice(&self) -> bool {
        matches!(self, Self::Rpc { message, .. } if message.contains("already exists"))
    }

    /// Returns LND's text if an invoice's state does not allow a settle or a cancel, such as "invoice still open".
    #[must_use]
    pub fn invoice_refusal(&self) -> Option<&str> {
        match self {
            Self::Rpc { message, .. } if message.starts_with("invoice ") => Some(message),
            _ => None,
        }
    }

    /// Returns whether LND responded with `NOT_FOUND`.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Rpc { code: Code::NotFound, .. })
    }
}

/// Returns whether LND rejected a call because it carried no macaroon.
pub fn is_macaroon_missing(status: &Status) -> bool {
    status.message().starts_with(NO_MACAROON)
}

/// Returns whether a call about macaroons failed because LND runs with `--no-macaroons`.
pub fn are_macaroons_disabled(status: &Status) -> bool {
    status.message().contains("macaroon authentication disabled")
}

/// Returns whether LND finished a search for a route without finding one.
pub fn is_no_route(status: &Status) -> bool {
    let errors = ["unable to find a path to destination", "insufficient local balance"];
    errors.iter().any(|error| status.message().contains(error))
}

/// A proxy passes a call for a service that it does not run on to its node. litd has its own errors for such a method.
pub(crate) fn is_unknown_method(status: &Status) -> bool {
    let errors_of_litd = ["unknown request", "unknown permissions required for method"];
    status.code() == Code::Unimplemented
        || errors_of_litd.iter().any(|error| status.message().ends_with(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts were recorded from a real LND 0.21.2.
    #[test]
    fn a_macaroon_error_with_status_unknown_is_recognized_by_its_text() {
        for text in [
            "expected 1 macaroon, got 0",
            "cannot determine data format of binary-encoded macaroon",
            "unmarshal v2: varint value extends past end of buffer",
            "verification failed: signature mismatch after caveat verification",
            "cannot retrieve macaroon: cannot get macaroon: root key with id 7 doesn't exist",
            "permission denied",
            r#"caveat "time-before 2026-12-18T23:48:07.107252118Z" not satisfied: macaroon has expired"#,
            r#"caveat "ipaddr 10.9.9.9" not satisfied: macaroon locked to different IP address"#,
        ] {
            let error = LndError::from_status("GetInfo", "a:1", &Status::unknown(text));
            assert!(matches!(error, LndError::Refused(Refusal::Macaroon { .. })), "{text}: {error:?}");
        }
        let disk = Status::unknown("open /data/channel.db: permission denied");
        let error = LndError::from_status("ListChannels", "a:1", &disk);
        assert!(
            matches!(error, LndError::Rpc { .. }),
            "a file error in LND is not a macaroon error: {error:?}"
        );
    }

    #[test]
    fn an_error_tells_an_unreachable_endpoint_from_a_node_that_is_down_behind_it() {
        let failed = |text: &str| LndError::from_status("GetState", "a:1", &Status::unavailable(text));
        let unreachable =
            |reason: &str| LndError::Unreachable { endpoint: "a:1".into(), reason: reason.into() };
        for (error, outage) in [
            (unreachable("connection refused"), Some(Outage::Endpoint)),
            (unreachable(PROXY_REFUSES), Some(Outage::Node)),
            (failed("the proxy cannot reach its Lightning node: cannot reach b:2"), Some(Outage::Node)),
            (failed("wallet locked, unlock it to enable full RPC access"), Some(Outage::Node)),
            (failed("transport error"), None),
            (failed("permission denied"), None),
            (LndError::Deadline { call: "GetState", deadline_ms: 1 }, None),
        ] {
            assert_eq!(error.outage(), outage, "{error}");
        }
    }

    #[test]
    fn a_node_that_does_not_store_final_resolutions_is_refused() {
        let status = Status::unavailable("cannot lookup with flag --store-final-htlc-resolutions=false");
        let error = LndError::from_status("LookupHtlcResolution", "a:1", &status);
        assert!(matches!(error, LndError::Refused(Refusal::ResolutionsNotStored)), "{error:?}");
    }

    #[test]
    fn startup_and_locked_wallet_errors_are_classified_as_not_active() {
        for text in [
            "waiting to start, RPC services not available",
            "wallet not created, create one to enable full RPC access",
            "wallet locked, unlock it to enable full RPC access",
            "the RPC server is in the process of starting up, but not yet ready to accept calls",
            "server is still in the process of starting",
            "chain notifier RPC is still in the process of starting",
        ] {
            let error = LndError::from_status("GetInfo", "a:1", &Status::unknown(text));
            assert!(matches!(error, LndError::NotActive { .. }), "{text}: {error:?}");
        }
    }

    #[test]
    fn errors_for_an_occupied_slot_or_a_closing_channel_are_recognized_by_their_text() {
        let error = |text: &str| LndError::from_status("CloseChannel", "a:1", &Status::unknown(text));
        assert!(error("interceptor already exists").is_slot_taken());
        assert!(error("channel is already in the process of being force closed").is_closing_already());
        assert!(error("channel not found").is_closed_already());
        assert!(!error("unable to find arbitrator").is_closing_already());
        assert!(LndError::from_status("LookupHtlcResolution", "a:1", &Status::not_found("")).is_not_found());
    }
}
