//! Creates invoices. A stored invoice is written to the Raft log before it is returned. A stateless invoice needs no
//! quorum and reaches the Raft log with its first HTLC.

use super::context::{Context, deadline, fresh_request, record_payment_hash};
use super::error::ApiError;
use super::identifiers::idempotency_key;
use super::view::bytes;
use super::{RpcResult, hints};
use mux_proto::mux::v1 as proto;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use mux_raft::consensus::Committed;
use mux_raft::machine::books::disk_space::NewWork;
use mux_raft::machine::command::NewInvoice;
use mux_raft::machine::model::{Annotation, Invoice, InvoiceState, InvoiceTerms};
use mux_raft::machine::{Command, Rejection, Reply, RequestId, State};
use mux_raft::types::{LogTimeMs, Msat, PaymentHash, PaymentSecret, Preimage};
use muxd_access::macaroon::RevocableKey;
use muxd_common::input::description;
use muxd_lightning::invoice::{self, FallbackAddress, InvoiceDescription, InvoiceHash, InvoiceSpec};
use muxd_lightning::secrets::Label;
use sha2::{Digest as _, Sha256};
use std::sync::atomic::Ordering;
use tokio::time::Instant;
use tonic::{Request, Response};

/// The minimum time until a new stored invoice expires, in seconds. Its timestamp is rounded down, and comes from a log
/// time that can be a second old.
const STORED_LIFETIME_S_MIN: u64 = 3;

/// The source of an invoice's preimage, and whether the invoice is stored before it is paid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PreimageSource {
    /// A stored invoice with a preimage that the cluster derives.
    Own,
    /// Like [`Self::Own`], for a stranger: the invoice leaves no record unless it gets an HTLC.
    Provisional,
    /// A stateless invoice with a preimage that the cluster derives. It reaches the Raft log with its first HTLC.
    Stateless,
    /// A hold invoice. The client keeps the preimage of this hash, and the cluster holds the payment until the client
    /// settles or cancels it.
    Hold(PaymentHash),
    /// An invoice with a preimage that the client supplies. The cluster settles it like one of its own invoices.
    Given(Preimage),
}

/// A client's parameters for a new invoice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InvoiceParams {
    pub(crate) origin: PreimageSource,
    pub(crate) amount_msat: Msat,
    pub(crate) description: InvoiceDescription,
    /// Text that is stored with an invoice that has a description hash. Payers do not see it.
    pub(crate) memo: String,
    /// The label of the Lightning address that the invoice is for.
    pub(crate) label: Option<Label>,
    /// Seconds until the invoice expires. 0 selects the default.
    pub(crate) expiry_secs: u64,
    /// The API's default expiry, which `invoices.expiry_secs` overrides.
    pub(crate) default_expiry_secs: u64,
    /// The minimum final CLTV delta, in blocks. 0 selects the default.
    pub(crate) min_final_cltv: u32,
    pub(crate) fallback: Option<FallbackAddress>,
    /// Whether the hints may name a private channel although the announced ones can carry the amount.
    pub(crate) is_private: bool,
    /// The client's idempotency key, or empty if there is none.
    pub(crate) idempotency_key: String,
    pub(crate) annotation: Option<Box<Annotation>>,
    /// The caller's key, if the RPC is admitted without a quorum. It is checked again before the invoice is stored.
    pub(crate) caller: Option<RevocableKey>,
}

impl Default for InvoiceParams {
    fn default() -> Self {
        Self {
            origin: PreimageSource::Own,
            amount_msat: Msat::ZERO,
            description: InvoiceDescription::Plain(String::new()),
            memo: String::new(),
            label: None,
            expiry_secs: 0,
            default_expiry_secs: invoice::DEFAULT_EXPIRY_S,
            min_final_cltv: 0,
            fallback: None,
            is_private: false,
            idempotency_key: String::new(),
            annotation: None,
            caller: None,
        }
    }
}

/// A new invoice, as it is returned to the client.
#[derive(Clone, Debug)]
pub(crate) struct CreatedInvoice {
    pub(crate) hash: PaymentHash,
    pub(crate) secret: PaymentSecret,
    pub(crate) payment_request: String,
    pub(crate) expires_at_ms: u64,
    /// The invoice's add index, or 0 for a stateless invoice.
    pub(crate) add_index: u64,
    pub(crate) warnings: Vec<String>,
}

pub(crate) async fn add_invoice(
    context: &Context,
    request: Request<proto::AddInvoiceRequest>,
) -> RpcResult<proto::AddInvoiceResponse> {
    let deadline = deadline(request.metadata());
    let caller = request.extensions().get::<RevocableKey>().copied();
    let idempotency_key = idempotency_key(&request.get_ref().idempotency_key, request.metadata())?;
    let request = request.into_inner();
    let origin = origin(&request)?;
    let fallback = match request.fallback_address.as_str() {
        "" => None,
        text => Some(
            FallbackAddress::parse(context.config.network, text)
                .map_err(|error| ApiError::Invalid(format!("fallback_address: {error}")))?,
        ),
    };
    let description = match request.what {
        Some(proto::add_invoice_request::What::DescriptionHash(hash)) => {
            InvoiceDescription::Hash(hash_32("description_hash", &hash)?)
        }
        Some(proto::add_invoice_request::What::Description(text)) => InvoiceDescription::Plain(text),
        None => InvoiceDescription::Plain(String::new()),
    };
    let params = InvoiceParams {
        amount_msat: Msat(request.amount_msat),
        description,
        expiry_secs: request.expiry_secs,
        min_final_cltv: request.min_final_cltv,
        origin,
        fallback,
        idempotency_key,
        annotation: Annotation::new(request.reference, request.metadata).map_err(ApiError::from)?,
        caller,
        ..InvoiceParams::default()
    };
    let created = context.create_invoice(&params, deadline).await?;
    Ok(Response::new(proto::AddInvoiceResponse {
        hash: bytes(&created.hash.0),
        payment_request: created.payment_request,
        add_index: created.add_index,
        payment_secret: bytes(&created.secret.0),
        expires_at_ms: created.expires_at_ms,
        warnings: created.warnings,
    }))
}

fn origin(request: &proto::AddInvoiceRequest) -> Result<PreimageSource, ApiError> {
    match (request.payment_hash.as_ref(), request.preimage.as_ref()) {
        ([], []) if request.stateless => Ok(PreimageSource::Stateless),
        ([], []) => Ok(PreimageSource::Own),
        _ if request.stateless => Err(ApiError::Invalid(
            "a stateless invoice cannot have a payment_hash or preimage: the cluster derives them".into(),
        )),
        (hash, []) => Ok(PreimageSource::Hold(PaymentHash(hash_32("payment_hash", hash)?))),
        ([], preimage) => Ok(PreimageSource::Given(Preimage(hash_32("preimage", preimage)?))),
        _ => Err(ApiError::Invalid("set either payment_hash or preimage, not both".into())),
    }
}

impl Context {
    /// Creates an invoice that the caller's application owns, and stores it unless it is stateless.
    pub(crate) async fn create_invoice(
        &self,
        params: &InvoiceParams,
        deadline: Instant,
    ) -> Result<CreatedInvoice, ApiError> {
        check_stateless(params)?;
        if let InvoiceDescription::Plain(text) = &params.description
            && let Err(character) = description::check(text)
            && !Box::pin(self.is_retry(params)).await?
        {
            return Err(ApiError::Description(character));
        }
        if params.origin == PreimageSource::Stateless {
            // Such an invoice needs no quorum.
            self.consensus
                .suspension()
                .map_or(Ok(()), |why| Err(mux_raft::consensus::ProposeError::Unavailable(why)))?;
            self.require_disk_space(NewWork::IncomingPayment, self.scope().application())?;
        }
        let (mut spec, entry_hops, mut warnings) = match self.spec(params) {
            // A new or lagging replica may not know any front node yet.
            Err(ApiError::Precondition(_)) => {
                self.catch_up(deadline).await?;
                self.spec(params)?
            }
            spec => spec?,
        };
        mux_raft::floor::reach(self.consensus.state(), deadline).await?;
        let is_stored = params.origin != PreimageSource::Stateless;
        if let Some(caller) = params.caller.filter(|_| is_stored) {
            let limit = deadline.saturating_duration_since(Instant::now());
            let admitted = self.revocations.admit_write(caller, limit).await;
            admitted.map_err(|why| ApiError::Unavailable(format!("{why:#}")))?;
        }
        let margin_blocks = self.read_cluster(|state| state.cluster.settings().margin_blocks);
        if matches!(params.origin, PreimageSource::Hold(_)) {
            warnings.extend(invoice::keep_hold_time(&mut spec, margin_blocks));
            warnings.extend(self.hold_invoice_warnings());
        }
        warnings.extend(invoice::make_payable(&mut spec, margin_blocks));
        // Date a stored invoice ahead if it could otherwise expire before it is committed.
        let ahead_s = if is_stored { STORED_LIFETIME_S_MIN.saturating_sub(spec.expiry_s) } else { 0 };
        let (date_s, log_offset_s) = self.invoice_time()?;
        let now_secs = date_s.saturating_add(ahead_s);
        let issued = invoice::create_with_entry_hops(
            &self.keys,
            self.config.network,
            &spec,
            &entry_hops,
            invoice::Issuer {
                mark: self.read_cluster(|state| state.restore.restore_mark()),
                owner: self.scope().application(),
                log_offset_s,
            },
            now_secs,
            &mut rand::rng(),
        )
        .map_err(|error| ApiError::Invalid(error.to_string()))?;
        let created = CreatedInvoice {
            hash: issued.hash,
            secret: issued.secret,
            payment_request: issued.payment_request,
            expires_at_ms: issued.terms.expires_at_ms - log_offset_s * 1_000,
            add_index: 0,
            warnings,
        };
        if is_stored {
            return self.store(params, created, issued.terms, deadline).await;
        }
        record_payment_hash(&created.hash);
        Ok(created)
    }

    /// Returns whether the idempotency key has an invoice, whose description an earlier version may have allowed.
    async fn is_retry(&self, params: &InvoiceParams) -> Result<bool, ApiError> {
        let Some(request) = request_id(&params.idempotency_key) else { return Ok(false) };
        self.consensus.read_barrier().await?;
        Ok(self.read_cluster(|state| state.applications.has_answered(&self.scoped_request(request))))
    }

    /// Waits for a read barrier, so that this replica's state is up to date.
    async fn catch_up(&self, deadline: Instant) -> Result<(), ApiError> {
        let barrier = tokio::time::timeout_at(deadline, self.consensus.read_barrier()).await;
        let why = match barrier {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        Err(ApiError::Unavailable(format!(
            "this replica has no front node in its state and could not catch up with the cluster ({why}): use \
             another replica, or retry when this replica's /readyz reports ready"
        )))
    }

    /// Builds the invoice's specification. Also returns the first hops of two-hop hints, and warnings about the hints.
    fn spec(&self, params: &InvoiceParams) -> Result<(InvoiceSpec, hints::EntryHops, Vec<String>), ApiError> {
        let defaults = &self.config.invoices;
        let min_final_cltv = match params.min_final_cltv {
            0 => defaults.min_final_cltv,
            blocks => u16::try_from(blocks)
                .map_err(|_| ApiError::Invalid(format!("min_final_cltv of {blocks} blocks is too large")))?,
        };
        let facts =
            if params.is_private { self.node_facts() } else { self.discreet_node_facts(params.amount_msat) };
        let turn = self.rotation.fetch_add(1, Ordering::Relaxed);
        let amount_msat = params.amount_msat;
        let choose = if matches!(params.origin, PreimageSource::Hold(_)) {
            hints::choose_for_hold
        } else {
            hints::choose
        };
        let hints::HintSelection { hints, entry_hops, warnings } =
            self.read_cluster(|state| choose(state, &facts, amount_msat, defaults.hints, turn))?;
        let spec = InvoiceSpec {
            hash: match &params.origin {
                PreimageSource::Own | PreimageSource::Provisional => InvoiceHash::Stored,
                PreimageSource::Stateless => InvoiceHash::Stateless,
                PreimageSource::Hold(hash) => InvoiceHash::Hold(*hash),
                PreimageSource::Given(preimage) => InvoiceHash::Hold(preimage.payment_hash()),
            },
            amount_msat,
            description: params.description.clone(),
            label: params.label,
            expiry_s: match params.expiry_secs {
                0 => defaults.expiry_secs.unwrap_or(params.default_expiry_secs),
                seconds => seconds,
            },
            min_final_cltv,
            fallback: params.fallback.clone(),
            hints,
        };
        Ok((spec, entry_hops, warnings))
    }

    async fn store(
        &self,
        params: &InvoiceParams,
        issued: CreatedInvoice,
        terms: InvoiceTerms,
        deadline: Instant,
    ) -> Result<CreatedInvoice, ApiError> {
        let (description, description_hash) = stored_description(params);
        let hash = issued.hash;
        let new = NewInvoice {
            hash,
            secret: issued.secret.clone(),
            terms,
            payment_request: issued.payment_request.clone(),
            description: description.to_owned(),
            description_hash,
        };
        let (command, is_own_hash) = match &params.origin {
            PreimageSource::Own | PreimageSource::Stateless => (Command::AddInvoice(Box::new(new)), true),
            PreimageSource::Provisional => {
                (self.read_cluster(|state| state.provisionally(Command::AddInvoice(Box::new(new)))), true)
            }
            PreimageSource::Hold(_) => (Command::AddInvoice(Box::new(new)), false),
            PreimageSource::Given(preimage) => {
                let sealed = self.keys.secrets().seal_preimage(&hash, preimage);
                (Command::AddInvoiceWithPreimage(Box::new(new), sealed), false)
            }
        };
        let command = command.extended(|extension| extension.annotation.clone_from(&params.annotation));
        // The state machine detects a retried command by its request id. A hash that the cluster generated is unique,
        // so it needs no id. A client's hash may already belong to another invoice, so that command always gets an id.
        let request = request_id(&params.idempotency_key);
        let request = if is_own_hash { request } else { request.or_else(fresh_request) };
        let stored = match self.submit(command, request, deadline).await {
            Ok(Committed { reply: Reply::InvoiceAdded { add_index }, .. }) => {
                // Only an idempotency key can yield the reply to another call.
                if params.idempotency_key.is_empty() {
                    return Ok(CreatedInvoice { add_index, ..issued });
                }
                self.invoice_by_add_index(add_index, hash).await?
            }
            Ok(other) => return Err(ApiError::unexpected(&other.reply)),
            // Only this call knows the generated hash, so the existing invoice comes from an earlier attempt of this
            // call.
            Err(ApiError::Rejected(Rejection::InvoiceExists(existing)))
                if is_own_hash && existing == hash =>
            {
                self.find_invoice(hash).await?.map(|found| found.invoice)
            }
            Err(error) => return Err(error),
        };
        let Some(stored) = stored else {
            return Err(ApiError::NotFound(
                "the invoice for this idempotency key is no longer stored".into(),
            ));
        };
        let is_earlier = stored.payment_request != issued.payment_request;
        // Check `settles_alike` even if the payment requests are equal: a hold invoice and an invoice with the matching
        // preimage get the same payment request if they are created in the same second.
        let settles_alike = has_given_preimage(&stored) == matches!(params.origin, PreimageSource::Given(_));
        if !settles_alike || (is_earlier && !is_same(params, &issued, &terms, &stored)) {
            return Err(ApiError::Exists(
                "the idempotency key was already used for an invoice with different parameters".into(),
            ));
        }
        let now_ms = self.read_cluster(State::time_ms);
        let warnings = match unpayable_reason(&stored, now_ms).filter(|_| is_earlier) {
            Some(how) => vec![format!(
                "the idempotency key belongs to an invoice that {how}; that invoice is returned unchanged: use another key to create a new invoice"
            )],
            // An earlier call's invoice is still payable and has the same parameters, so the same warnings apply.
            None => issued.warnings,
        };
        Ok(CreatedInvoice {
            hash: stored.hash,
            secret: stored.secret,
            payment_request: stored.payment_request,
            expires_at_ms: self.calendar().date_as_of(stored.terms.expires_at_ms, stored.created_at_ms),
            add_index: stored.add_index,
            warnings,
        })
    }

    /// Finds the invoice with this `add_index`. A repeated idempotency key yields the first call's index, and therefore
    /// the first call's invoice.
    async fn invoice_by_add_index(
        &self,
        add_index: u64,
        hash: PaymentHash,
    ) -> Result<Option<Invoice>, ApiError> {
        // Check memory first, because the current API call has usually just added the invoice.
        let own = self.consensus.state().scoped(self.scope()).recent_invoice(&hash);
        if let Some(own) = own.filter(|invoice| invoice.add_index == add_index) {
            return Ok(Some(own));
        }
        let order = InvoiceOrder::Added;
        let page = InvoicePage { order, first: add_index, last: add_index, newest_first: false, limit: 1 };
        let found = self.look_up(move |cell| cell.list_invoices(page)).await?;
        Ok(found.into_iter().next().map(|found| found.invoice))
    }
}

/// Returns the reason why the invoice can no longer be paid, if there is one.
fn unpayable_reason(invoice: &Invoice, now_ms: LogTimeMs) -> Option<&'static str> {
    match invoice.state {
        InvoiceState::Open if invoice.terms.expires_at_ms > now_ms => None,
        InvoiceState::Open | InvoiceState::Expired => Some("has expired"),
        InvoiceState::Accepted => Some("is accepted: its payment is already held"),
        InvoiceState::Settling => Some("is settling: it is paid already"),
        InvoiceState::Settled => Some("is settled: it was paid already"),
        InvoiceState::Partial => Some("was paid already, and part of the payment was lost"),
        InvoiceState::Canceled => Some("was canceled"),
    }
}

fn stored_description(params: &InvoiceParams) -> (&str, Option<[u8; 32]>) {
    match &params.description {
        InvoiceDescription::Plain(text) => (text, None),
        InvoiceDescription::Hash(hash) => (&params.memo, Some(*hash)),
    }
}

/// Returns whether the client supplied the preimage when it created the invoice.
pub(crate) fn has_given_preimage(invoice: &Invoice) -> bool {
    // A preimage supplied at creation is stored encrypted, so it does not hash to the payment hash. A preimage supplied
    // later through `SettleInvoice` is stored unencrypted.
    invoice.preimage.as_ref().is_some_and(|kept| kept.payment_hash() != invoice.hash)
}

/// Returns whether the invoice stored for an idempotency key matches the current request, from which `issued` was
/// created. Route hints and creation times are ignored.
fn is_same(params: &InvoiceParams, issued: &CreatedInvoice, wanted: &InvoiceTerms, stored: &Invoice) -> bool {
    let (description, description_hash) = stored_description(params);
    let is_hash_right = match &params.origin {
        PreimageSource::Own | PreimageSource::Provisional | PreimageSource::Stateless => true,
        PreimageSource::Hold(_) | PreimageSource::Given(_) => issued.hash == stored.hash,
    };
    let terms = |terms: &InvoiceTerms| (terms.kind, terms.amount_msat, terms.min_final_cltv);
    is_hash_right
        && (stored.description.as_str(), stored.description_hash) == (description, description_hash)
        && stored.annotation == params.annotation
        && terms(&stored.terms) == terms(wanted)
        && invoice::have_same_conditions(
            &stored.payment_request,
            &issued.payment_request,
            params.expiry_secs == 0,
        )
}

fn check_stateless(params: &InvoiceParams) -> Result<(), ApiError> {
    if params.origin == PreimageSource::Stateless && params.annotation.is_some() {
        let why = "a stateless invoice cannot have a reference or metadata, because nothing is stored until it is paid";
        return Err(ApiError::Invalid(why.into()));
    }
    if params.origin == PreimageSource::Stateless && !params.idempotency_key.is_empty() {
        return Err(ApiError::Invalid("a stateless invoice cannot have an idempotency_key".into()));
    }
    Ok(())
}

/// Derives a request id from an idempotency key, identically on every replica. Returns `None` for an empty key.
fn request_id(key: &str) -> Option<RequestId> {
    if key.is_empty() {
        return None;
    }
    let digest = Sha256::new().chain_update(b"idempotency key v1").chain_update(key).finalize();
    let mut id = [0; 16];
    id.copy_from_slice(&digest[..16]);
    Some(RequestId(id))
}

fn hash_32(field: &str, bytes: &[u8]) -> Result<[u8; 32], ApiError> {
    let wrong =
        |_| ApiError::Invalid(format!("{field}: invalid length: expected 32 bytes, got {}", bytes.len()));
    bytes.try_into().map_err(wrong)
}
