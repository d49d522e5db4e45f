use super::{CALL_DEADLINE, LndClient, LndError, Macaroon};
use crate::{Refusal, are_macaroons_disabled};
use mux_proto::lnrpc::{
    CheckMacPermRequest, ListMacaroonIDsRequest, LookupHtlcResolutionRequest, MacaroonPermission,
};
use std::error::Error as _;
use std::sync::atomic::Ordering;
use tonic::{Code, Status};

impl LndClient {
    /// Waits until LND has received the earlier calls on this connection, by making a `LookupHtlcResolution` call. In a
    /// replica the lookup must succeed, because replicas need the stored resolutions. The proxy does not need them, so
    /// it accepts any response from LND, even an error.
    pub async fn hears(&self) -> Result<(), LndError> {
        if self.expected.is_some() {
            return self.answers().await;
        }
        let mut client = self.lightning();
        // Look up a channel that cannot exist (id 0), because only the response matters.
        let call = client.lookup_htlc_resolution(LookupHtlcResolutionRequest::default());
        self.any_answer("LookupHtlcResolution", call).await.map(drop)
    }

    /// Checks that LND requires macaroons.
    ///
    /// With `--no-macaroons`, LND allows every call. It then listens only on private addresses, but a proxy in front of
    /// it might not. Some versions of such an LND also crash with a nil pointer in `CheckMacaroonPermissions`
    /// (rpcserver.go).
    ///
    /// # Errors
    /// [`Refusal::NoMacaroons`], or LND did not respond.
    pub async fn asks_for_macaroons(&self) -> Result<(), LndError> {
        let mut client = self.lightning();
        let call = client.list_macaroon_i_ds(ListMacaroonIDsRequest {});
        let refused = self.any_answer("ListMacaroonIDs", call).await?;
        // A permission error also shows that LND checks macaroons.
        match refused {
            Some(status) if are_macaroons_disabled(&status) => Err(Refusal::NoMacaroons.into()),
            _ => Ok(()),
        }
    }

    /// Checks that LND allows this client's own macaroon to intercept. The check needs neither the chain backend nor
    /// stored resolutions. Call it only after [`Self::asks_for_macaroons`] has succeeded on this connection.
    ///
    /// # Errors
    /// [`Refusal::Macaroon`], or the call failed.
    pub async fn accepts_macaroon(&self) -> Result<(), LndError> {
        let macaroon = hex::decode(self.macaroon.0.read().as_bytes()).unwrap_or_default();
        let mut client = self.lightning();
        let call = client.check_macaroon_permissions(interceptor_permission(macaroon.into()));
        self.once("CheckMacaroonPermissions", call).await.map(drop)
    }

    /// Switches this client and all its clones to the macaroon `other`, if LND rejects the current one and accepts
    /// `other`. Open streams are not interrupted.
    pub(crate) async fn rotate_macaroon(&self, other: Macaroon) -> bool {
        let value = other.0.read().clone();
        if *self.macaroon.0.read() == value {
            return false;
        }
        // Make a call to find out whether the current macaroon was revoked, which an idle proxy would not notice. If
        // LND rejects the macaroon, the call sets `is_refused`.
        let _ = self.accepts_macaroon().await;
        let candidate = Self::new(self.channel.clone(), &self.endpoint, other);
        if !self.is_refused() || candidate.accepts_macaroon().await.is_err() {
            return false;
        }
        *self.macaroon.0.write() = value;
        self.is_refused.store(false, Ordering::Release);
        true
    }

    /// Waits for any response from LND, and returns the status if the response is an error.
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
            // Transport errors have a source, and LND's own errors have none.
            error if status.source().is_some() => Err(error),
            _ => Ok(Some(status)),
        }
    }

    /// Checks that LND would allow a client with this macaroon to intercept HTLCs.
    ///
    /// # Errors
    /// The status that LND would return to that client, or `UNAVAILABLE` after a timeout.
    pub async fn may_intercept(&self, macaroon: bytes::Bytes) -> Result<(), Status> {
        let mut client = self.lightning();
        let call = client.check_macaroon_permissions(interceptor_permission(macaroon));
        match tokio::time::timeout(CALL_DEADLINE, call).await {
            Ok(Ok(_)) => Ok(()),
            // For an invalid macaroon, this call returns `InvalidArgument`, but `HtlcInterceptor` itself returns
            // `Unknown`.
            Ok(Err(status)) => Err(Status::unknown(status.message())),
            Err(_) => Err(Status::unavailable("the proxy timed out while checking this macaroon with LND")),
        }
    }

    /// Returns the error with which LND would refuse a payment with this macaroon, if it would. The call has no timeout.
    ///
    /// # Errors
    /// LND did not check the macaroon.
    pub async fn payment_refusal(&self, macaroon: bytes::Bytes) -> Result<Option<String>, Status> {
        // Both calls need the same permission.
        let request = CheckMacPermRequest {
            full_method: "/routerrpc.Router/SendPaymentV2".into(),
            ..interceptor_permission(macaroon)
        };
        match self.lightning().check_macaroon_permissions(request).await {
            Ok(_) => Ok(None),
            Err(status) if status.code() == Code::InvalidArgument => Ok(Some(status.message().to_owned())),
            Err(status) => Err(status),
        }
    }
}

fn interceptor_permission(macaroon: bytes::Bytes) -> CheckMacPermRequest {
    CheckMacPermRequest {
        macaroon,
        permissions: vec![MacaroonPermission { entity: "offchain".into(), action: "write".into() }],
        full_method: "/routerrpc.Router/HtlcInterceptor".into(),
        ..Default::default()
    }
}
