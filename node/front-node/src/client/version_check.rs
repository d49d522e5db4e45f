//! A replica's side of the version handshake with a proxy.

use super::{LndClient, LndError};
use crate::Refusal;
use crate::handshake::{self, PeerVersion};
use mux_proto::mux::proxy::v1::CheckFenceRequest;

impl LndClient {
    /// Checks the version of the proxy, if there is one. Call it after [`Self::require_active`].
    ///
    /// # Errors
    /// [`Refusal::Outdated`], or the call failed.
    pub async fn check_proxy_version(&self) -> Result<(), LndError> {
        let Some(proxy) = self.proxied() else { return Ok(()) };
        let version = match proxy.level {
            Some(level) => PeerVersion::Announced(level),
            // A proxy of 0.10.0 has a fence, and keeps decisions unless its journal is off.
            None => match self.check_fence(CheckFenceRequest::default()).await? {
                Some(fence) if fence.keeps_decisions || fence.log.is_none() => PeerVersion::Silent,
                _ => PeerVersion::Older,
            },
        };
        let checked = handshake::check(&format!("the proxy at {}", self.endpoint), version);
        Ok(checked.map_err(Refusal::Outdated)?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Macaroon, ProxyInfo};
    use super::*;
    use mux_proto::mux::proxy::v1::{FenceStatus, JournalStatus};
    use mux_raft_io::{ChannelError, PeerChannel};
    use parking_lot::RwLock;
    use std::future::ready;
    use std::sync::Arc;
    use tonic::{Request, Response, Status};
    use tonic_prost::ProstCodec;

    /// Checks a proxy that responds to every call with `fence`.
    async fn check(level: Option<u16>, fence: Result<FenceStatus, Status>) -> Result<(), LndError> {
        let channel =
            PeerChannel::new(tower::service_fn(move |request: http::Request<tonic::body::Body>| {
                let fence = fence.clone();
                let respond = move |_: Request<CheckFenceRequest>| ready(fence.clone().map(Response::new));
                async move {
                    let mut server =
                        tonic::server::Grpc::new(ProstCodec::<FenceStatus, CheckFenceRequest>::default());
                    Ok::<_, ChannelError>(server.unary(tower::service_fn(respond), request).await)
                }
            }));
        let client = LndClient::new(channel, "a:1", Macaroon(Arc::new(RwLock::new("00".parse().unwrap()))));
        client.proxied.set(ProxyInfo { serves_others: false, level }).unwrap();
        client.check_proxy_version().await
    }

    #[tokio::test]
    async fn a_proxy_that_is_older_than_the_previous_release_is_refused() {
        let log = Some(JournalStatus::default());
        let journaled =
            |keeps_decisions| Ok(FenceStatus { log: log.clone(), keeps_decisions, ..Default::default() });
        let unavailable = || Err(Status::unavailable("the node is down"));
        for (level, fence) in
            [(Some(15), unavailable()), (None, journaled(true)), (None, Ok(FenceStatus::default()))]
        {
            check(level, fence).await.unwrap();
        }
        for (level, fence) in
            [(Some(13), journaled(true)), (None, journaled(false)), (None, Err(Status::unimplemented("")))]
        {
            let error = check(level, fence).await.unwrap_err();
            assert!(matches!(error, LndError::Refused(Refusal::Outdated(_))), "{error:?}");
            assert!(error.to_string().starts_with("the proxy at a:1 is older than version"), "{error}");
        }
        assert!(matches!(check(None, unavailable()).await, Err(LndError::Rpc { .. })));
    }
}
