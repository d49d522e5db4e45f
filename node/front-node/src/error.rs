use mux_raft::types::NodePubkey;
use std::path::PathBuf;
use tonic::{Code, Status};

/// Why LND could not be used. Split by who must act: [`LndError::Refused`] needs an operator, the others
/// pass, or are LND's routine.
#[derive(Debug, thiserror::Error)]
pub enum LndError {
    /// LND is there, but must not be used as it is.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No connection.
    #[error("cannot reach {endpoint}: {reason}")]
    Unreachable {
        /// `host:port`.
        endpoint: String,
        /// The transport's words.
        reason: String,
    },
    /// LND runs but serves no RPCs yet (starting, locked, or a standby of its own leader election).
    #[error("{endpoint} is {state}; waiting for it to become active")]
    NotActive {
        /// `host:port`.
        endpoint: String,
        /// LND's `WalletState`.
        state: &'static str,
    },
    /// No answer in time.
    #[error("LND did not answer {call} within {deadline_ms} ms")]
    Deadline {
        /// The RPC.
        call: &'static str,
        /// How long it was given.
        deadline_ms: u64,
    },
    /// LND answered with an error.
    #[error("{call}: {code:?}: {message}")]
    Rpc {
        /// The RPC.
        call: &'static str,
        /// gRPC code; LND uses `Unknown` for most.
        code: Code,
        /// LND's words.
        message: String,
    },
    /// The proxy beside LND serves another replica.
    #[error("another replica is served")]
    Replaced,
}

/// Why a front node must not be used, and what to change about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another node answers.
    #[error(
        "the node at {endpoint} is {actual}, not {expected}: correct the pubkey or the endpoint in the configuration"
    )]
    WrongPubkey {
        /// `host:port`.
        endpoint: String,
        /// Configured.
        expected: NodePubkey,
        /// What it says it is.
        actual: String,
    },
    /// It is on another chain.
    #[error("the node runs on {actual}, this cluster on {expected}: use a node of the cluster's network")]
    WrongNetwork {
        /// The cluster's.
        expected: String,
        /// The node's.
        actual: String,
    },
    /// It would lose money in a force-close (on-chain re-offers are dropped after one block).
    #[error(
        "LND {actual} cannot be used safely: upgrade it to 0.20.2 or later of the 0.20 line, or to 0.21.1 or later"
    )]
    Version {
        /// As it reports it.
        actual: String,
    },
    /// A proxy is there, and this port is for somebody else who intercepts.
    #[error("{endpoint} is a proxy's port for another interceptor: use the one of its [cluster]")]
    InterceptorsPort {
        /// `host:port`.
        endpoint: String,
    },
    /// Held HTLCs would be resumed whenever a link is down.
    #[error("LND runs without --requireinterceptor: add it to the node's flags and restart the node")]
    InterceptorNotRequired,
    /// Whoever reaches the proxy before it could spend its money.
    #[error(
        "LND runs with --no-macaroons, and the proxy would open it to everybody: remove that flag and restart the node"
    )]
    NoMacaroons,
    /// Nobody could tell how HTLCs ended.
    #[error(
        "LND runs without --store-final-htlc-resolutions: add it to the node's flags and restart the node"
    )]
    ResolutionsNotStored,
    /// The certificate file cannot be used.
    #[error("certificate file {path}: {reason}: point tls_cert at the node's own tls.cert")]
    CertificateFile {
        /// Configured.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The certificate presented is not the pinned one.
    #[error(
        "the certificate that {endpoint} presents is not the one in {path}, nor issued by it for this address: copy the node's \
         current tls.cert there, or that of the authority that issues it"
    )]
    Certificate {
        /// `host:port`.
        endpoint: String,
        /// The pin.
        path: PathBuf,
    },
    /// The macaroon file cannot be used.
    #[error("macaroon file {path}: {reason}: point macaroon at one baked on this node")]
    MacaroonFile {
        /// Configured.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// LND does not accept the macaroon, or not for this call.
    #[error(
        "LND refuses the macaroon for {call} ({reason}): bake one on this node with the permissions in the manual"
    )]
    Macaroon {
        /// The RPC.
        call: &'static str,
        /// LND's words.
        reason: String,
    },
}

/// LND's words for a second client on the interceptor.
const SLOT_TAKEN: &str = "interceptor already exists";

/// How its answers begin while it is a standby, locked or starting (`rpcperms/interceptor.go`).
const NOT_SERVING: [&str; 3] = ["waiting to start", "wallet locked", "wallet not created"];

/// In its words to whoever asks how an HTLC ended, if it keeps no records of that.
pub const NO_RECORDS: &str = "--store-final-htlc-resolutions=false";

/// In the words of each part of it that is not ready yet; a channel may be in the process of something, too.
const STARTING: &str = "in the process of starting";

/// How its answers begin for macaroons that it does not take; the code is `Unknown`. The words are those of its
/// `macaroons` and `rpcperms` and of the libraries `macaroon` and `macaroon-bakery`.
const BAD_MACAROON: [&str; 10] = [
    "expected 1 macaroon",
    // No macaroon at all, or the beginning of one.
    "cannot determine data format of binary-encoded macaroon",
    "unmarshal v1: ",
    "unmarshal v2: ",
    // One of something else.
    "unknown macaroon version",
    "invalid ID",
    // Of another node, or withdrawn.
    "verification failed: ",
    "cannot retrieve macaroon: ",
    // Not for this call; not for this address, or not any more.
    "permission denied",
    "caveat \"",
];

/// What it says to whoever closes a channel that is being closed, or was closed a moment ago.
const CLOSING_ALREADY: [&str; 2] =
    ["channel is already in the process of being force closed", "channel not found"];

impl LndError {
    /// Sorts a status that LND (or the transport) answered `call` with.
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
        if NOT_SERVING.iter().any(begins_with) || message.contains(STARTING) {
            return Self::NotActive { endpoint: endpoint.to_owned(), state: "not serving RPCs" };
        }
        Self::Rpc { call, code: status.code(), message: message.to_owned() }
    }

    /// Another client holds the interceptor slot.
    #[must_use]
    pub fn is_slot_taken(&self) -> bool {
        matches!(self, Self::Rpc { message, .. } if message.contains(SLOT_TAKEN))
    }

    /// The channel that was to be closed is on its way to the chain, or there.
    #[must_use]
    pub fn is_closing_already(&self) -> bool {
        matches!(self, Self::Rpc { message, .. } if CLOSING_ALREADY.contains(&message.as_str()))
    }

    /// There is no such thing, by LND's word.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Rpc { code: Code::NotFound, .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each as a real LND 0.21.2 answered it to a macaroon of this kind.
    #[test]
    fn a_bad_macaroon_is_known_by_its_text_although_the_code_is_unknown() {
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
        assert!(matches!(error, LndError::Rpc { .. }), "a trouble of LND's own: {error:?}");
    }

    #[test]
    fn a_node_without_records_is_for_the_operator() {
        let status = Status::unavailable("cannot lookup with flag --store-final-htlc-resolutions=false");
        let error = LndError::from_status("LookupHtlcResolution", "a:1", &status);
        assert!(matches!(error, LndError::Refused(Refusal::ResolutionsNotStored)), "{error:?}");
    }

    #[test]
    fn a_node_that_is_not_ready_is_not_for_the_operator() {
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
    fn a_taken_slot_and_a_closing_channel_are_known_by_their_text() {
        let error = |text: &str| LndError::from_status("CloseChannel", "a:1", &Status::unknown(text));
        assert!(error("interceptor already exists").is_slot_taken());
        assert!(error("channel is already in the process of being force closed").is_closing_already());
        assert!(error("channel not found").is_closing_already());
        assert!(!error("unable to find arbitrator").is_closing_already());
        assert!(LndError::from_status("LookupHtlcResolution", "a:1", &Status::not_found("")).is_not_found());
    }
}
