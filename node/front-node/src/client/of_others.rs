use super::{CALL_DEADLINE, LndClient, LndError, Macaroon};
use crate::Refusal;
use mux_proto::lnrpc::{
    CheckMacPermRequest, ListMacaroonIDsRequest, LookupHtlcResolutionRequest, MacaroonPermission,
};
use std::error::Error as _;
use std::sync::atomic::Ordering;
use tonic::Status;

impl LndClient {
    /// LND has heard what was called before on this connection. For whoever needs nothing else of it any answer will do: an LND that
    /// keeps no records of HTLCs, or does not show them to this macaroon, lets it intercept all the same. Replicas need the records.
    ///
    /// # Errors
    /// Why there was no answer, or, for a replica, as [`Self::answers`].
    pub async fn hears(&self) -> Result<(), LndError> {
        if self.expected.is_some() {
            return self.answers().await;
        }
        let mut client = self.lightning.clone();
        // No channel has this number.
        let call = client.lookup_htlc_resolution(LookupHtlcResolutionRequest::default());
        self.any_answer("LookupHtlcResolution", call).await.map(drop)
    }

    /// An LND with `--no-macaroons` lets everybody do everything. It listens on private addresses alone then, which a proxy before it
    /// need not do. Nor may it be asked what a macaroon permits: some versions end with a nil pointer
    /// (`CheckMacaroonPermissions` in its rpcserver.go).
    ///
    /// # Errors
    /// [`Refusal::NoMacaroons`], or why there was no answer.
    pub async fn asks_for_macaroons(&self) -> Result<(), LndError> {
        let mut client = self.lightning.clone();
        let call = client.list_macaroon_i_ds(ListMacaroonIDsRequest {});
        let refused = self.any_answer("ListMacaroonIDs", call).await?;
        // That this macaroon does not permit the call is an answer, too.
        match refused {
            Some(status) if status.message().contains("macaroon authentication disabled") => {
                Err(Refusal::NoMacaroons.into())
            }
            _ => Ok(()),
        }
    }

    /// Checks that LND allows this client's own macaroon to intercept. It needs neither the chain backend nor stored resolutions.
    /// Call it only after [`Self::asks_for_macaroons`] has succeeded on this connection.
    ///
    /// # Errors
    /// [`Refusal::Macaroon`], or why there was no answer.
    pub async fn accepts_macaroon(&self) -> Result<(), LndError> {
        let macaroon = hex::decode(self.macaroon.0.read().as_bytes()).unwrap_or_default();
        let mut client = self.lightning.clone();
        let call = client.check_macaroon_permissions(interceptor_permission(macaroon.into()));
        self.once("CheckMacaroonPermissions", call).await.map(drop)
    }

    /// Switches all clones to `other` if LND rejects the current macaroon and accepts that one. Open streams continue.
    pub(crate) async fn rotate_macaroon(&self, other: Macaroon) -> bool {
        let value = other.0.read().clone();
        if *self.macaroon.0.read() == value {
            return false;
        }
        // An idle proxy makes no call that would reveal a revocation. This one records it.
        let _ = self.accepts_macaroon().await;
        let candidate = Self::new(self.channel.clone(), &self.endpoint, other);
        if !self.is_refused() || candidate.accepts_macaroon().await.is_err() {
            return false;
        }
        *self.macaroon.0.write() = value;
        self.is_refused.store(false, Ordering::Release);
        true
    }

    /// Any word of LND's will do: why it refused, if it did.
    async fn any_answer<T>(
        &self,
        call: &'static str,
        answer: impl Future<Output = Result<T, Status>>,
    ) -> Result<Option<Status>, LndError> {
        let Ok(answer) = tokio::time::timeout(CALL_DEADLINE, answer).await else {
            let deadline_ms = u64::try_from(CALL_DEADLINE.as_millis()).unwrap_or(u64::MAX);
            return Err(LndError::Deadline { call, deadline_ms });
        };
        let Err(status) = answer else { return Ok(None) };
        // The macaroon need not permit these calls, so a denial does not mark it as refused.
        match LndError::from_status(call, &self.endpoint, &status) {
            error @ LndError::NotActive { .. } => Err(error),
            // Those of the connection have a source, those of LND have none.
            error if status.source().is_some() => Err(error),
            _ => Ok(Some(status)),
        }
    }

    /// Whether LND would let the holder of this macaroon intercept HTLCs.
    ///
    /// # Errors
    /// LND's, as it would say it.
    pub async fn may_intercept(&self, macaroon: bytes::Bytes) -> Result<(), Status> {
        let mut client = self.lightning.clone();
        let call = client.check_macaroon_permissions(interceptor_permission(macaroon));
        match tokio::time::timeout(CALL_DEADLINE, call).await {
            Ok(Ok(_)) => Ok(()),
            // For a stranger's macaroon it is InvalidArgument here, and Unknown with the call itself.
            Ok(Err(status)) => Err(Status::unknown(status.message())),
            Err(_) => Err(Status::unavailable("LND does not say whether this macaroon permits to intercept")),
        }
    }
}

fn interceptor_permission(macaroon: bytes::Bytes) -> CheckMacPermRequest {
    CheckMacPermRequest {
        macaroon,
        permissions: vec![MacaroonPermission { entity: "offchain".into(), action: "write".into() }],
        full_method: "/routerrpc.Router/HtlcInterceptor".into(),
    }
}
