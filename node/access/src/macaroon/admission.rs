//! The authorization layer of the client API. It refuses every call that the client's macaroon does not permit.

use super::ApplicationCaller;
use super::calls::DEFAULT_ROOT_KEY;
use super::methods::{RequiredAccess, access};
use super::revocations::RevocableKey;
use crate::audit::{CallRecord, FromConsole, RefusalLog};
use crate::rpc::{self, Rpc};
use axum::body::Body;
use futures::future::{Either, Ready, ready};
use http::{HeaderMap, Request, Response};
use mux_raft::clock::Clock;
use mux_raft::consensus::Consensus;
use mux_raft::machine::applications::spent_tokens::SpentToken;
use mux_raft::network::InboundConnectionInfo;
use mux_raft::types::ApplicationId;
use muxd_console::token::{self, Purpose, TokenError, TokenKey};
use muxd_replica::credentials::{Keyring, MissingKey, NumberedKeys};
use muxd_replica::macaroon::{
    Bakery, Caller, Credential, ErrorStyle, Grant, KeyPurpose, METADATA_KEY, Refusal, RootKeys,
};
use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;
use tonic::transport::server::TlsConnectInfo;
use tower::{Layer, Service};
use zeroize::Zeroizing;

/// A request extension with the client's IP address. The REST gateway sets it on the calls that it forwards to the gRPC
/// services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallerAddress(pub IpAddr);

/// A request extension with the revocations against which the call was admitted, for the macaroon RPCs.
#[derive(Clone)]
pub struct AdmissionKeys(pub Arc<dyn RootKeys>);

/// A request extension with the caller's verified macaroon, for the console's login RPCs.
#[derive(Clone)]
pub struct AdmittedCaller(Arc<(Zeroizing<Vec<u8>>, Grant, TokenKey)>);

impl AdmittedCaller {
    pub fn macaroon(&self) -> &[u8] {
        &self.0.0
    }

    /// Returns the token key of the macaroon's own credential key, so that no older key can reveal the macaroon.
    pub fn token_key(&self) -> &TokenKey {
        &self.0.2
    }

    pub fn may(&self, rpc: &Rpc) -> bool {
        self.0.1.check(rpc.permissions.unwrap_or_default().iter().copied(), rpc.path).is_ok()
    }
}

/// A request extension with the caller's rights over outgoing payments.
#[derive(Clone, Copy, Debug)]
pub struct PaymentCaller {
    /// Whether the caller may read payments, which includes their preimages.
    pub may_read: bool,
    /// The root key of a spending macaroon, or the budget key of an application's macaroon that may pay.
    pub spending_key: Option<u64>,
    pub is_budget_admin: bool,
    /// When the call arrived, before it waited for anything.
    pub arrived: Instant,
}

impl PaymentCaller {
    /// Returns the caller's rights. Without authentication, every caller may read and none may pay.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        let unauthenticated =
            Self { may_read: true, spending_key: None, is_budget_admin: false, arrived: Instant::now() };
        request.extensions().get().copied().unwrap_or(unauthenticated)
    }

    fn granted(grant: &Grant, path: &str) -> Self {
        Self {
            may_read: grant.check([("offchain", "read")], path).is_ok(),
            spending_key: grant.spending_key(),
            is_budget_admin: matches!(grant, Grant::These { purpose: KeyPurpose::BudgetAdmin, .. }),
            arrived: Instant::now(),
        }
    }
}

/// A tower layer that passes only authorized calls to the services.
#[derive(Clone)]
pub struct Admission {
    authorizer: Option<Arc<MacaroonAuthorizer>>,
    admits_applications: bool,
}

/// Verifies the credentials of one credential key.
#[derive(Clone)]
struct Verifier {
    number: u32,
    bakery: Bakery,
    tokens: TokenKey,
}

struct MacaroonAuthorizer {
    /// The verifier of key 0.
    first: Verifier,
    /// Unset if only key 0 is ever valid.
    rotation: Option<(Arc<Keyring>, Arc<dyn Consensus>)>,
    keys: Arc<dyn RootKeys>,
    clock: Arc<dyn Clock>,
    refusals: RefusalLog,
}

impl Admission {
    /// Creates a layer that checks each call's macaroon.
    #[must_use]
    pub fn by_macaroon(bakery: Bakery, keys: Arc<dyn RootKeys>, clock: Arc<dyn Clock>) -> Self {
        Self::new(bakery, None, keys, clock)
    }

    /// Creates a layer like [`Self::by_macaroon`] that follows the rotations of the credential key.
    #[must_use]
    pub fn by_keyring(
        keyring: Arc<Keyring>,
        consensus: Arc<dyn Consensus>,
        keys: Arc<dyn RootKeys>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self::new(Bakery::new(keyring.seed_keys()), Some((keyring, consensus)), keys, clock)
    }

    fn new(
        bakery: Bakery,
        rotation: Option<(Arc<Keyring>, Arc<dyn Consensus>)>,
        keys: Arc<dyn RootKeys>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let first = Verifier::new(0, bakery);
        let authorizer = MacaroonAuthorizer { first, rotation, keys, clock, refusals: RefusalLog::default() };
        Self { authorizer: Some(Arc::new(authorizer)), admits_applications: false }
    }

    /// Creates a layer that accepts every call without authentication.
    #[must_use]
    pub fn of_everybody() -> Self {
        Self { authorizer: None, admits_applications: false }
    }

    /// Also admits the macaroons of applications. The layers behind must confine each [`ApplicationCaller`].
    #[must_use]
    pub fn with_applications(self) -> Self {
        Self { admits_applications: true, ..self }
    }
}

impl MacaroonAuthorizer {
    fn authorize<T>(&self, request: &mut Request<T>, admits_applications: bool) -> Result<(), tonic::Status> {
        let path = request.uri().path();
        let RequiredAccess::Needs(style, needs) = access(path) else { return Ok(()) };
        let caller = Caller { address: address(request), now_ms: self.clock.wall_ms() };
        let given = sent(request.headers(), style);
        let (verifier, newest) = self
            .verifier_of(given.as_ref().map(|bytes| bytes.as_slice()).unwrap_or_default())
            .map_err(|missing| tonic::Status::unavailable(missing.to_string()))?;
        let token_id = given.as_ref().ok().and_then(|bytes| token::id_of(bytes));
        let opened = given.and_then(|bytes| verifier.open(&bytes, path, caller.now_ms));
        let permitted = (opened.as_ref().map_err(Refusal::clone))
            .and_then(|(macaroon, _)| verifier.bakery.verify(macaroon, &caller, &*self.keys))
            .and_then(|permitted| match permitted.application() {
                Some(_) if !admits_applications => Err(Refusal::Foreign),
                _ => permitted.check(needs.iter().copied(), path).map(|()| permitted),
            });
        let credential = match (&permitted, &opened) {
            (Ok(Grant::Everything), _) => Credential::AdminToken,
            (Ok(Grant::These { root_key, purpose, .. }), _) => purpose.credential(*root_key),
            (Err(Refusal::Count(0)), _) => Credential::None,
            (Err(_), Ok((macaroon, _))) => verifier.bakery.identify(macaroon),
            (Err(_), Err(_)) => Credential::Invalid,
        };
        let is_login = matches!(path, rpc::CREATE_TICKET | rpc::LOGIN | rpc::GET_SESSION);
        let payments =
            permitted.as_ref().ok().filter(|_| rpc::find(path).is_some_and(|rpc| rpc.is_about_sending));
        let payment_caller = payments.map(|grant| PaymentCaller::granted(grant, path));
        if path == rpc::LOGIN || matches!(opened, Ok((_, Some(_)))) {
            request.extensions_mut().insert(FromConsole);
        }
        request.extensions_mut().insert(credential);
        let permitted = permitted.map_err(|refusal| {
            let refusal = if verifier.number > 0 { refusal.after_rotation(style) } else { refusal };
            refuse(&self.refusals, &CallRecord::of(request), &refusal, style)
        })?;
        request.extensions_mut().insert(AdmissionKeys(Arc::clone(&self.keys)));
        if let Some(caller) = payment_caller {
            request.extensions_mut().insert(caller);
        }
        let (id, application, is_revocable) = match credential {
            Credential::Application(id, root_key) => {
                let may_pay = permitted.spending_key().is_some();
                request.extensions_mut().insert(ApplicationCaller { id, root_key, may_pay, style });
                (Some(root_key), Some(id), true)
            }
            // The other RPCs that need no permission change nothing, so a revocation needs no read barrier for them.
            Credential::Macaroon(id) => {
                (Some(id), None, id != DEFAULT_ROOT_KEY && (!needs.is_empty() || payment_caller.is_some()))
            }
            Credential::AdminToken | Credential::None | Credential::Invalid => (None, None, false),
        };
        let owner = application.map(ApplicationId::budget_key).or(id);
        if let (Some(id), Ok((_, Some(purpose)))) = (token_id, &opened) {
            request.extensions_mut().insert(SpentToken { owner, id, keep_ms: purpose.keep_ms() });
        }
        // Without a keyring, nothing ends the other credentials.
        if is_revocable || self.rotation.is_some() {
            let (credential_key, is_revocable) = (verifier.number, is_revocable || verifier.number < newest);
            let key = RevocableKey { id, application, credential_key, is_revocable, style };
            request.extensions_mut().insert(key);
        }
        if is_login && let Ok((macaroon, _)) = opened {
            let admitted = AdmittedCaller(Arc::new((macaroon, permitted, verifier.tokens.clone())));
            request.extensions_mut().insert(admitted);
        }
        Ok(())
    }

    /// Returns the verifier of the valid key that issued a credential, or else that of the current key. Also returns the
    /// number of the newest key that this replica has.
    fn verifier_of(&self, sent: &[u8]) -> Result<(Cow<'_, Verifier>, u32), MissingKey> {
        let Some((keyring, consensus)) = &self.rotation else { return Ok((Cow::Borrowed(&self.first), 0)) };
        let logged = consensus.state().credential_key();
        if logged.number == 0 && keyring.is_empty() {
            return Ok((Cow::Borrowed(&self.first), 0));
        }
        let valid = keyring.in_phase(logged)?;
        let other =
            valid.other.as_ref().map(|other| self.verifier(other)).filter(|other| other.has_issued(sent));
        Ok((other.unwrap_or_else(|| self.verifier(&valid.current)), valid.newest_number()))
    }

    fn verifier(&self, numbered: &NumberedKeys) -> Cow<'_, Verifier> {
        match numbered.number {
            0 => Cow::Borrowed(&self.first),
            number => Cow::Owned(Verifier::new(number, Bakery::new(&numbered.keys))),
        }
    }
}

impl Verifier {
    fn new(number: u32, bakery: Bakery) -> Self {
        Self { number, tokens: bakery.token_key(), bakery }
    }

    /// Returns whether a macaroon or a console token is from this key, even if it has expired.
    fn has_issued(&self, sent: &[u8]) -> bool {
        self.tokens.open(sent, 0).is_ok_and(|(macaroon, _)| self.bakery.has_issued(&macaroon))
    }

    /// Returns the macaroon that a client sent, or the one inside its console token if that is valid for the call.
    fn open(
        &self,
        sent: &[u8],
        path: &str,
        now_ms: u64,
    ) -> Result<(Zeroizing<Vec<u8>>, Option<Purpose>), Refusal> {
        let (macaroon, purpose) = self.tokens.open(sent, now_ms).map_err(|error| match error {
            TokenError::Foreign => Refusal::Foreign,
            _ => Refusal::Expired(error.to_string()),
        })?;
        let is_valid = match purpose {
            None => true,
            Some(Purpose::Ticket) => path == rpc::LOGIN,
            Some(Purpose::Session) => rpc::find(path).is_some_and(Rpc::is_for_console),
        };
        if !is_valid {
            return Err(Refusal::Caveat("it is a console token: send the macaroon itself".into()));
        }
        Ok((macaroon, purpose))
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
        f.write_str(if self.authorizer.is_some() {
            "Admission(by macaroon)"
        } else {
            "Admission(no authentication)"
        })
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
        let Admission { authorizer, admits_applications } = &self.admission;
        match authorizer.as_ref().map_or(Ok(()), |rules| rules.authorize(&mut request, *admits_applications))
        {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}
