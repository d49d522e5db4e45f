//! The authorization layer of the client API. It refuses every call that the client's macaroon does not permit.

use super::bakery::Grant;
use super::calls::DEFAULT_ROOT_KEY;
use super::methods::{ErrorStyle, RequiredAccess, access};
use super::revocations::RevocableKey;
use super::{Bakery, Caller, Refusal, RootKeys};
use crate::audit::{CallRecord, Credential, RefusalLog};
use crate::macaroon::METADATA_KEY;
use axum::body::Body;
use futures::future::{Either, Ready, ready};
use http::{HeaderMap, Request, Response};
use mux_raft::clock::Clock;
use mux_raft::network::InboundConnectionInfo;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::transport::server::TlsConnectInfo;
use tower::{Layer, Service};
use zeroize::Zeroizing;

/// A request extension with the client's IP address. The REST gateway sets it on the calls that it forwards to the gRPC
/// services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallerAddress(pub IpAddr);

/// A request extension with the revocations against which the call was admitted, for the macaroon RPCs.
#[derive(Clone)]
pub(crate) struct AdmissionKeys(pub(crate) Arc<dyn RootKeys>);

/// A tower layer that passes only authorized calls to the services.
#[derive(Clone)]
pub struct Admission(Option<Arc<MacaroonAuthorizer>>);

struct MacaroonAuthorizer {
    bakery: Bakery,
    keys: Arc<dyn RootKeys>,
    clock: Arc<dyn Clock>,
    refusals: RefusalLog,
}

impl Admission {
    /// Creates a layer that checks each call's macaroon.
    #[must_use]
    pub fn by_macaroon(bakery: Bakery, keys: Arc<dyn RootKeys>, clock: Arc<dyn Clock>) -> Self {
        Self(Some(Arc::new(MacaroonAuthorizer { bakery, keys, clock, refusals: RefusalLog::default() })))
    }

    /// Creates a layer that accepts every call without authentication.
    #[must_use]
    pub fn of_everybody() -> Self {
        Self(None)
    }
}

impl MacaroonAuthorizer {
    fn authorize<T>(&self, request: &mut Request<T>) -> Result<(), tonic::Status> {
        let path = request.uri().path();
        let RequiredAccess::Needs(style, needs) = access(path) else { return Ok(()) };
        let caller = Caller { address: address(request), now_ms: self.clock.wall_ms() };
        let permitted = sent(request.headers(), style)
            .and_then(|bytes| self.bakery.verify(&bytes, &caller, &*self.keys))
            .and_then(|permitted| permitted.check(needs.iter().copied(), path).map(|()| permitted));
        let credential = match &permitted {
            Ok(Grant::Everything) => Credential::AdminToken,
            Ok(Grant::These { root_key, .. }) => Credential::Macaroon(*root_key),
            Err(Refusal::Count(0)) => Credential::None,
            Err(_) => sent(request.headers(), style)
                .map_or(Credential::Invalid, |bytes| self.bakery.identify(&bytes)),
        };
        request.extensions_mut().insert(credential);
        let permitted =
            permitted.map_err(|refusal| refuse(&self.refusals, &CallRecord::of(request), &refusal, style))?;
        request.extensions_mut().insert(AdmissionKeys(Arc::clone(&self.keys)));
        // Only outgoing-payment RPCs need no permission. They send nothing, so they skip the revocation check.
        if let Grant::These { root_key, .. } = permitted
            && root_key != DEFAULT_ROOT_KEY
            && !needs.is_empty()
        {
            request.extensions_mut().insert(RevocableKey { id: root_key, style });
        }
        Ok(())
    }
}

/// Counts and logs a refusal, and returns its status.
pub(super) fn refuse(
    log: &RefusalLog,
    call: &CallRecord,
    refusal: &Refusal,
    style: ErrorStyle,
) -> tonic::Status {
    log.record(call, refusal.reason());
    metrics::counter!("mux_api_refused_macaroons_total", "reason" => refusal.reason()).increment(1);
    refusal.status(style)
}

/// Returns the macaroon that the client sent. LND's API requires exactly one; our own API uses the first of several.
fn sent(headers: &HeaderMap, style: ErrorStyle) -> Result<Zeroizing<Vec<u8>>, Refusal> {
    let all: Vec<_> = headers.get_all(METADATA_KEY).iter().collect();
    let digits = match (all.as_slice(), style) {
        ([only], _) => only.as_bytes(),
        ([first, ..], ErrorStyle::Own) => first.as_bytes(),
        (none_or_several, _) => return Err(Refusal::Count(none_or_several.len())),
    };
    if let Some(wrong) = digits.iter().find(|byte| !byte.is_ascii_hexdigit()) {
        let sign = char::from(*wrong);
        let shown = if sign.is_control() { String::new() } else { format!(" '{sign}'") };
        return Err(Refusal::NotHex(format!("invalid byte: U+{wrong:04X}{shown}")));
    }
    hex::decode(digits).map(Zeroizing::new).map_err(|_| Refusal::NotHex("odd length hex string".into()))
}

fn address<T>(request: &Request<T>) -> Option<IpAddr> {
    let passed_on = request.extensions().get::<CallerAddress>().map(|caller| caller.0);
    let connection =
        || request.extensions().get::<TlsConnectInfo<InboundConnectionInfo>>()?.get_ref().address;
    passed_on.or_else(|| connection().map(|address| address.ip()))
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "Admission(by macaroon)" } else { "Admission(no authentication)" })
    }
}

/// A service wrapped in the [`Admission`] layer.
#[derive(Clone, Debug)]
pub struct AdmissionService<S> {
    inner: S,
    admission: Admission,
}

impl<S> Layer<S> for Admission {
    type Service = AdmissionService<S>;

    fn layer(&self, inner: S) -> AdmissionService<S> {
        AdmissionService { inner, admission: self.clone() }
    }
}

impl<S, RequestBody> Service<Request<RequestBody>> for AdmissionService<S>
where
    S: Service<Request<RequestBody>, Response = Response<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<RequestBody>) -> Self::Future {
        match self.admission.0.as_ref().map_or(Ok(()), |rules| rules.authorize(&mut request)) {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}
