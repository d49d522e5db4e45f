//! Recognizes blinded paths that LND could enter in the middle.
//!
//! LND also searches for channels to a blinded hop. If the receiver names a real node there, LND can find a route that
//! does not match the path. It then panics or leaves the payment in flight (`newRoute` in routing/pathfind.go).

use super::timers::LOOKUP_TIMEOUT;
use futures::future::join_all;
use mux_proto::lnrpc::BlindedPaymentPath;
use mux_raft::machine::sending::Cause;
use mux_raft::types::NodePubkey;
use muxd_front_node::{LndError, Refusal};
use muxd_lightning::wrapper::are_separate;
use tokio::time::timeout;
use tonic::Code;

pub(super) const UNSAFE: &str = "a blinded hop of the invoice repeats a key or names a real node, which LND cannot \
    pay safely: ask for another invoice";

/// Returns whether a node may get these paths. `look_up` finds a key in that node's graph.
pub(super) async fn are_safe<T, F: Future<Output = Result<T, LndError>>>(
    paths: &[BlindedPaymentPath],
    look_up: impl Fn(NodePubkey) -> F,
) -> Result<bool, Cause> {
    let Some(keys) = blinded_keys(paths) else { return Ok(false) };
    let lookups = join_all(keys.into_iter().map(look_up));
    for found in timeout(LOOKUP_TIMEOUT, lookups).await.map_err(|_| Cause::Unreachable)? {
        match found {
            Ok(_) => return Ok(false),
            Err(LndError::Rpc { code: Code::NotFound, .. }) => {}
            // The permission is optional.
            Err(LndError::Refused(why @ Refusal::Macaroon { .. })) => {
                tracing::warn!("paying over blinded paths without checking their hops: {why}");
                break;
            }
            Err(_) => return Err(Cause::Unreachable),
        }
    }
    Ok(true)
}

/// Returns the keys after each path's first node, or `None` if paths cross.
fn blinded_keys(paths: &[BlindedPaymentPath]) -> Option<Vec<NodePubkey>> {
    let keys = paths.iter().flat_map(|terms| &terms.blinded_path).map(|path| {
        let keys = path.blinded_hops.iter().map(|hop| NodePubkey::try_from(&hop.blinded_node[..]).ok());
        keys.collect::<Option<Vec<_>>>()
    });
    let keys = keys.collect::<Option<Vec<_>>>()?;
    are_separate(&keys).then(|| keys.iter().flat_map(|path| path.iter().skip(1)).copied().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::{BlindedHop, BlindedPath};

    const REAL: u8 = 1;
    const FORBIDDEN: u8 = 2;
    const SILENT: u8 = 3;

    async fn look_up(key: NodePubkey) -> Result<(), LndError> {
        let call = "GetNodeInfo";
        match key.0[0] {
            REAL => Ok(()),
            FORBIDDEN => Err(Refusal::Macaroon { call, reason: "permission denied".into() }.into()),
            SILENT => std::future::pending().await,
            _ => Err(LndError::Rpc { call, code: Code::NotFound, message: String::new() }),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_hop_may_be_a_real_node() {
        for (keys, expected) in [
            ([REAL, 8, 9], Ok(true)),
            ([7, REAL, 9], Ok(false)),
            ([7, 8, REAL], Ok(false)),
            ([7, 8, 8], Ok(false)),
            ([7, 8, FORBIDDEN], Ok(true)),
            ([7, 8, SILENT], Err(Cause::Unreachable)),
        ] {
            let hop = |byte: u8| BlindedHop { blinded_node: vec![byte; 33].into(), ..Default::default() };
            let blinded_path = Some(BlindedPath { blinded_hops: keys.map(hop).into(), ..Default::default() });
            let paths = [BlindedPaymentPath { blinded_path, ..Default::default() }];
            assert_eq!(are_safe(&paths, look_up).await, expected, "{keys:?}");
        }
    }
}
