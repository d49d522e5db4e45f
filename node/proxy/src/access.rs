//! Access control: a client can do no more through the proxy than LND would allow it.

use bytes::Bytes;
use http::HeaderMap;
use muxd_front_node::{LndClient, LndError, NO_RECORDS, Refusal};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;
use subtle::ConstantTimeEq as _;
use tokio::time::{Instant, timeout};
use tonic::Status;

/// The timeout for checking, when a replica connects, that LND stores final HTLC resolutions.
const RESOLUTIONS_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a [`MacaroonCache`] trusts a check, and how many macaroons it holds.
const CACHE_LIFETIME: Duration = Duration::from_secs(5);
const CACHED_MAX: usize = 16;

/// The macaroon caveats that restrict the client's IP address. LND would compare them with the proxy's address.
const ADDRESS_CONDITIONS: [&[u8]; 2] = [b"ipaddr ", b"iprange "];

/// The name of the macaroon caveat that an RPC middleware enforces on each message.
const CUSTOM_CONDITION: &[u8] = b"lnd-custom";

/// The two services that LND serves without a macaroon (`macaroonWhitelist` in rpcperms/interceptor.go).
const WALLET_UNLOCKER: &str = "lnrpc.WalletUnlocker";
const STATE: &str = "lnrpc.State";

/// Returns whether LND requires a macaroon for the gRPC method at `path`. A malformed path, such as one without the
/// leading slash, counts as requiring one.
pub(super) fn needs_macaroon(path: &str) -> bool {
    let parts = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'));
    !matches!(parts, Some((WALLET_UNLOCKER | STATE, _)))
}

/// Rejects `WalletUnlocker` calls from other hosts. LND protects them by listening on loopback, which the proxy must
/// not undo.
pub(super) fn refuse_remote_unlock(path: &str, client: Option<SocketAddr>) -> Result<(), Status> {
    let is_local = client.is_some_and(|client| client.ip().to_canonical().is_loopback());
    // Not a prefix match: grpc-go before 1.79.3 also routes a path without the leading slash.
    if !is_local && path.contains(WALLET_UNLOCKER) {
        return Err(Status::permission_denied(
            "the proxy refuses WalletUnlocker calls from other hosts because they need no macaroon: call from LND's host \
             over loopback, or set lnd.allow_remote_unlock = true in proxy.toml",
        ));
    }
    Ok(())
}

/// Searches a macaroon for a caveat condition. Both binary macaroon formats store conditions as plain text.
fn has_condition(macaroon: &[u8], condition: &[u8]) -> bool {
    macaroon.windows(condition.len()).any(|part| part == condition)
}

/// Returns whether an RPC middleware may change or refuse each response to this caller.
pub(super) fn has_custom_caveat(headers: &HeaderMap) -> bool {
    let mut macaroons =
        headers.get_all("macaroon").iter().filter_map(|value| hex::decode(value.as_bytes()).ok());
    macaroons.any(|macaroon| has_condition(&macaroon, CUSTOM_CONDITION))
}

/// Rejects macaroons that are bound to an IP address. LND sees only the proxy's address, so it would accept such a
/// macaroon from every client or from none.
pub(super) fn refuse_bound(headers: &HeaderMap) -> Result<(), Status> {
    let macaroons = headers.get_all("macaroon").iter().filter_map(|value| hex::decode(value.as_bytes()).ok());
    for macaroon in macaroons {
        if ADDRESS_CONDITIONS.iter().any(|condition| has_condition(&macaroon, condition)) {
            return Err(Status::unknown(
                "this macaroon is bound to an IP address, which LND cannot see behind the proxy: use another one, or call LND itself",
            ));
        }
    }
    Ok(())
}

/// Checks that LND stores final HTLC resolutions, which replicas need. The proxy checks this too, because a replica may
/// rely on a cached check from before LND was restarted without `--store-final-htlc-resolutions`.
pub(super) async fn require_records(lnd: &LndClient) -> Result<(), Status> {
    match timeout(RESOLUTIONS_CHECK_TIMEOUT, lnd.answers()).await {
        Ok(Err(LndError::Refused(Refusal::ResolutionsNotStored))) => {
            Err(Status::failed_precondition(format!("LND was started with {NO_RECORDS}")))
        }
        _ => Ok(()),
    }
}

/// Checks that LND would allow the caller's macaroon to intercept HTLCs, and returns LND's error if not. Also rejects
/// caveats that cannot be enforced through the proxy.
pub(super) async fn check(lnd: &LndClient, headers: &HeaderMap) -> Result<(), Status> {
    refuse_bound(headers)?;
    let given: Vec<_> = headers.get_all("macaroon").iter().collect();
    let [macaroon] = given[..] else {
        return Err(Status::unknown(format!("expected 1 macaroon, got {}", given.len())));
    };
    let macaroon = hex::decode(macaroon.as_bytes())
        .map_err(|error| Status::unknown(format!("cannot get macaroon: encoding/hex: {error}")))?;
    // CheckMacaroonPermissions only checks that the middleware is registered, and does not consult it.
    if has_condition(&macaroon, CUSTOM_CONDITION) {
        return Err(Status::unknown(
            "permission denied: LND's middleware cannot enforce this macaroon's lnd-custom caveat on an interceptor stream \
             that the proxy serves: use a macaroon without custom caveats",
        ));
    }
    lnd.may_intercept(Bytes::from(macaroon)).await
}

/// The macaroons that recently passed [`check`], for calls that are too frequent to check each with LND.
#[derive(Default)]
pub(super) struct MacaroonCache(Mutex<VecDeque<(Vec<u8>, Instant)>>);

impl MacaroonCache {
    pub(super) async fn check(&self, lnd: &LndClient, headers: &HeaderMap) -> Result<(), Status> {
        let given: Vec<_> = headers.get_all("macaroon").iter().collect();
        let [macaroon] = given[..] else { return check(lnd, headers).await };
        let is_valid = |(known, at): &(Vec<u8>, Instant)| {
            at.elapsed() < CACHE_LIFETIME && known.ct_eq(macaroon.as_bytes()).into()
        };
        if self.0.lock().iter().any(is_valid) {
            return Ok(());
        }
        check(lnd, headers).await?;
        let mut cached = self.0.lock();
        cached.push_front((macaroon.as_bytes().to_vec(), Instant::now()));
        cached.truncate(CACHED_MAX);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wallet_calls_are_accepted_only_from_loopback() {
        for path in ["/lnrpc.WalletUnlocker/InitWallet", "lnrpc.WalletUnlocker/GenSeed"] {
            for local in ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
                assert!(refuse_remote_unlock(path, local.parse().ok()).is_ok(), "{path} {local}");
            }
            for remote in ["192.0.2.1:1", "[2001:db8::1]:1", "[::ffff:192.0.2.1]:1", "unknown"] {
                assert!(refuse_remote_unlock(path, remote.parse().ok()).is_err(), "{path} {remote}");
            }
        }
        assert!(refuse_remote_unlock("/lnrpc.State/GetState", None).is_ok());
    }

    #[test]
    fn only_the_exact_service_names_need_no_macaroon() {
        assert!(!needs_macaroon("/lnrpc.State/GetState"));
        assert!(!needs_macaroon("/lnrpc.WalletUnlocker/UnlockWallet"));
        for path in [
            "/lnrpc.Lightning/SendCoins",
            "/lnrpc.State/../lnrpc.Lightning/SendCoins",
            "lnrpc.State/GetState",
            "",
        ] {
            assert!(needs_macaroon(path), "{path}");
        }
    }
}
