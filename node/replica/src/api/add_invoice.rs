//! Making invoices: stored ones (in the log before they are handed out) and stateless ones (no quorum
//! needed; the log hears of them with their first HTLC).

use super::context::{Context, deadline, fresh_request, tell_hash};
use super::error::ApiError;
use super::hints;
use super::view::bytes;
use mux_proto::mux::v1 as proto;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use mux_raft::consensus::Committed;
use mux_raft::machine::command::NewInvoice;
use mux_raft::machine::model::{Invoice, InvoiceState, InvoiceTerms};
use mux_raft::machine::{Command, Rejection, Reply, RequestId, State};
use mux_raft::types::{LogTimeMs, Msat, PaymentHash, PaymentSecret, Preimage};
use muxd_lightning::invoice::{
    self, FallbackAddress, InvoiceDescription, InvoiceHash, InvoiceSpec, IssuedInvoice,
};
use muxd_lightning::secrets::Label;
use sha2::{Digest as _, Sha256};
use std::sync::atomic::Ordering;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

/// Longest idempotency key.
const KEY_BYTES_MAX: usize = 64;

/// Whose preimage an invoice has, and whether the cluster knows it before it is paid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The cluster's preimage; stored.
    Own,
    /// The cluster's preimage; the log hears of it with its first HTLC.
    Stateless,
    /// The caller keeps the preimage of this hash: what is paid is held until he settles or cancels.
    Hold(PaymentHash),
    /// The caller's preimage, which the cluster settles with by itself.
    Given(Preimage),
}

/// An invoice as a client asks for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) origin: Origin,
    pub(super) amount_msat: Msat,
    pub(super) description: InvoiceDescription,
    /// Kept with an invoice that is described by a hash; payers do not see it.
    pub(super) memo: String,
    /// Of the Lightning address that it is for.
    pub(super) label: Option<Label>,
    /// 0: the default.
    pub(super) expiry_secs: u64,
    /// 0: the default.
    pub(super) min_final_cltv: u32,
    pub(super) fallback: Option<FallbackAddress>,
    /// Empty: none.
    pub(super) idempotency_key: String,
}

impl Default for Wanted {
    /// A stored invoice without a description, whose payer chooses the amount.
    fn default() -> Self {
        Self {
            origin: Origin::Own,
            amount_msat: Msat::ZERO,
            description: InvoiceDescription::Plain(String::new()),
            memo: String::new(),
            label: None,
            expiry_secs: 0,
            min_final_cltv: 0,
            fallback: None,
            idempotency_key: String::new(),
        }
    }
}

/// An invoice as it is handed out.
#[derive(Clone, Debug)]
pub(super) struct Made {
    pub(super) hash: PaymentHash,
    pub(super) secret: PaymentSecret,
    pub(super) payment_request: String,
    pub(super) expires_at_ms: LogTimeMs,
    /// 0 for a stateless one.
    pub(super) add_index: u64,
    /// For people.
    pub(super) warnings: Vec<String>,
}

/// `mux.v1.InvoiceService/AddInvoice`
pub(super) async fn add_invoice(
    context: &Context,
    request: Request<proto::AddInvoiceRequest>,
) -> Result<Response<proto::AddInvoiceResponse>, Status> {
    let deadline = deadline(request.metadata());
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
    let wanted = Wanted {
        amount_msat: Msat(request.amount_msat),
        description,
        expiry_secs: request.expiry_secs,
        min_final_cltv: request.min_final_cltv,
        origin,
        fallback,
        idempotency_key: request.idempotency_key,
        ..Wanted::default()
    };
    let made = context.make(&wanted, deadline).await?;
    Ok(Response::new(proto::AddInvoiceResponse {
        hash: bytes(&made.hash.0),
        payment_request: made.payment_request,
        add_index: made.add_index,
        payment_secret: bytes(&made.secret.0),
        expires_at_ms: made.expires_at_ms,
        warnings: made.warnings,
    }))
}

/// Whose preimage it is to have.
fn origin(request: &proto::AddInvoiceRequest) -> Result<Origin, ApiError> {
    match (request.payment_hash.as_ref(), request.preimage.as_ref()) {
        ([], []) if request.stateless => Ok(Origin::Stateless),
        ([], []) => Ok(Origin::Own),
        _ if request.stateless => {
            Err(ApiError::Invalid("a stateless invoice has a preimage of the cluster's".into()))
        }
        (hash, []) => Ok(Origin::Hold(PaymentHash(hash_32("payment_hash", hash)?))),
        ([], preimage) => Ok(Origin::Given(Preimage(hash_32("preimage", preimage)?))),
        _ => Err(ApiError::Invalid("give payment_hash or preimage, not both".into())),
    }
}

impl Context {
    /// Makes an invoice, and stores it unless it is stateless.
    pub(super) async fn make(&self, wanted: &Wanted, deadline: Instant) -> Result<Made, ApiError> {
        check_key(wanted)?;
        let (mut spec, mut warnings) = match self.spec(wanted) {
            // A replica that has just been added, or that lags, knows none yet.
            Err(ApiError::Precondition(_)) => {
                self.catch_up(deadline).await?;
                self.spec(wanted)?
            }
            spec => spec?,
        };
        let margin_blocks = self.read(|state| state.settings().margin_blocks);
        if matches!(wanted.origin, Origin::Hold(_)) {
            warnings.extend(invoice::keep_hold_time(&mut spec, margin_blocks));
        }
        warnings.extend(invoice::make_payable(&mut spec, margin_blocks));
        let now_secs = self.now_secs();
        let issued = invoice::create(&self.keys, self.config.network, &spec, now_secs, &mut rand::rng())
            .map_err(|error| ApiError::Invalid(error.to_string()))?;
        if wanted.origin == Origin::Stateless {
            tell_hash(&issued.hash);
            return Ok(Made {
                hash: issued.hash,
                secret: issued.secret,
                payment_request: issued.payment_request,
                expires_at_ms: issued.terms.expires_at_ms,
                add_index: 0,
                warnings,
            });
        }
        self.store(wanted, issued, warnings, deadline).await
    }

    /// Waits until this replica knows what the cluster knows.
    async fn catch_up(&self, deadline: Instant) -> Result<(), ApiError> {
        let barrier = tokio::time::timeout_at(deadline, self.consensus.read_barrier()).await;
        let why = match barrier {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer in time".to_owned(),
        };
        Err(ApiError::Unavailable(format!(
            "this replica knows of no front node, and has not heard from the cluster whether there is one ({why}): ask \
             another replica, or this one again when its /readyz says ready"
        )))
    }

    /// With what there is to say about its hints.
    fn spec(&self, wanted: &Wanted) -> Result<(InvoiceSpec, Vec<String>), ApiError> {
        let defaults = &self.config.invoices;
        let min_final_cltv = match wanted.min_final_cltv {
            0 => defaults.min_final_cltv,
            blocks => u16::try_from(blocks)
                .map_err(|_| ApiError::Invalid(format!("min_final_cltv of {blocks} blocks is too great")))?,
        };
        let links = (self.links)();
        let turn = self.rotation.fetch_add(1, Ordering::Relaxed);
        let amount_msat = wanted.amount_msat;
        let hints::Chosen { hints, warnings } =
            self.read(|state| hints::choose(state, &links, amount_msat, defaults.hints, turn))?;
        let spec = InvoiceSpec {
            hash: match &wanted.origin {
                Origin::Own => InvoiceHash::Stored,
                Origin::Stateless => InvoiceHash::Stateless,
                Origin::Hold(hash) => InvoiceHash::Hold(*hash),
                Origin::Given(preimage) => InvoiceHash::Hold(preimage.payment_hash()),
            },
            amount_msat,
            description: wanted.description.clone(),
            label: wanted.label,
            expiry_s: if wanted.expiry_secs == 0 { defaults.expiry_secs } else { wanted.expiry_secs },
            min_final_cltv,
            fallback: wanted.fallback.clone(),
            hints,
        };
        Ok((spec, warnings))
    }

    /// Expiry goes by log time. In contact with a quorum a replica knows it to a second or so, however wrong
    /// its own clock is; without, log time stands still and its own clock is the better guess.
    fn now_secs(&self) -> u64 {
        let (log_ms, wall_ms) = (self.read(State::time_ms), self.wiring.clock.wall_ms());
        let quorum = self.consensus.status().borrow().quorum;
        (if quorum && log_ms > 0 { log_ms } else { wall_ms.max(log_ms) }) / 1_000
    }

    async fn store(
        &self,
        wanted: &Wanted,
        issued: IssuedInvoice,
        warnings: Vec<String>,
        deadline: Instant,
    ) -> Result<Made, ApiError> {
        let (description, description_hash) = described(wanted);
        let hash = issued.hash;
        let new = NewInvoice {
            hash,
            secret: issued.secret.clone(),
            terms: issued.terms,
            payment_request: issued.payment_request.clone(),
            description: description.to_owned(),
            description_hash,
        };
        let (command, is_own_hash) = match &wanted.origin {
            Origin::Own | Origin::Stateless => (Command::AddInvoice(Box::new(new)), true),
            Origin::Hold(_) => (Command::AddInvoice(Box::new(new)), false),
            Origin::Given(preimage) => {
                let sealed = self.keys.secrets().seal_preimage(&hash, preimage);
                (Command::AddInvoiceWithPreimage(Box::new(new), sealed), false)
            }
        };
        // Without a key the hash is name enough for an invoice of ours; a caller's may be taken by another invoice.
        let request = request_id(&wanted.idempotency_key);
        let request = if is_own_hash { request } else { request.or_else(fresh_request) };
        let stored = match self.submit(command, request, deadline).await {
            Ok(Committed { reply: Reply::InvoiceAdded { add_index }, .. }) => {
                self.numbered(add_index, hash).await?
            }
            Ok(other) => return Err(ApiError::Internal(format!("unexpected reply {:?}", other.reply))),
            // Nobody else knows the hash: an earlier attempt of this very call was committed after all.
            Err(ApiError::Rejected(Rejection::InvoiceExists(existing)))
                if is_own_hash && existing == hash =>
            {
                self.find_invoice(hash).await?.map(|found| found.invoice)
            }
            Err(error) => return Err(error),
        };
        let Some(stored) = stored else {
            return Err(ApiError::NotFound("the invoice of this key is no longer kept".into()));
        };
        let is_earlier = stored.payment_request != issued.payment_request;
        // Within a second a hold invoice and one with its preimage have the same text.
        if !settles_alike(wanted, &stored) || (is_earlier && !is_same(wanted, &issued, &stored)) {
            return Err(ApiError::Exists(
                "the idempotency key stands for an invoice with other content".into(),
            ));
        }
        let now_ms = self.now_secs().saturating_mul(1_000);
        let warnings = match ended(&stored, now_ms).filter(|_| is_earlier) {
            Some(how) => vec![format!(
                "the key stands for an invoice that {how}; it is returned as it is: use another key for a new one"
            )],
            // An earlier call's is payable, too, and what was asked for is the same.
            None => warnings,
        };
        Ok(Made {
            hash: stored.hash,
            secret: stored.secret,
            payment_request: stored.payment_request,
            expires_at_ms: stored.terms.expires_at_ms,
            add_index: stored.add_index,
            warnings,
        })
    }

    /// A repeated key gets the first call's number, and so its invoice.
    async fn numbered(&self, add_index: u64, hash: PaymentHash) -> Result<Option<Invoice>, ApiError> {
        // Mostly it is this call's, and was added just now.
        let own = self.consensus.state().recent_invoice(&hash);
        if let Some(own) = own.filter(|invoice| invoice.add_index == add_index) {
            return Ok(Some(own));
        }
        let order = InvoiceOrder::Added;
        let page = InvoicePage { order, first: add_index, last: add_index, newest_first: false, limit: 1 };
        let found = self.look_up(move |cell| cell.list_invoices(page)).await?;
        Ok(found.into_iter().next().map(|found| found.invoice))
    }
}

/// Why nobody can pay it any more.
fn ended(invoice: &Invoice, now_ms: LogTimeMs) -> Option<&'static str> {
    match invoice.state {
        InvoiceState::Open if invoice.terms.expires_at_ms > now_ms => None,
        InvoiceState::Open | InvoiceState::Expired => Some("has expired"),
        InvoiceState::Accepted => Some("is accepted: its payment is held already"),
        InvoiceState::Settling => Some("is settling: it is paid already"),
        InvoiceState::Settled => Some("is settled: it was paid already"),
        InvoiceState::Partial => Some("was paid already, and a part of the money was lost"),
        InvoiceState::Canceled => Some("was canceled"),
    }
}

/// The description as it is stored.
fn described(wanted: &Wanted) -> (&str, Option<[u8; 32]>) {
    match &wanted.description {
        InvoiceDescription::Plain(text) => (text, None),
        InvoiceDescription::Hash(hash) => (&wanted.memo, Some(*hash)),
    }
}

/// Whether the stored invoice waits for its application if, and only if, the one that is asked for does.
fn settles_alike(wanted: &Wanted, stored: &Invoice) -> bool {
    // A preimage that came with the invoice is sealed, and stays so; one that came with the settle is not.
    let was_given = stored.preimage.as_ref().is_some_and(|kept| kept.payment_hash() != stored.hash);
    was_given == matches!(wanted.origin, Origin::Given(_))
}

/// Whether the invoice that a key stands for is what is asked for now. `issued` was made of the present request; which front
/// nodes the two name, and when they were made, does not matter.
fn is_same(wanted: &Wanted, issued: &IssuedInvoice, stored: &Invoice) -> bool {
    let (description, description_hash) = described(wanted);
    let is_hash_right = match &wanted.origin {
        Origin::Own | Origin::Stateless => true,
        Origin::Hold(_) | Origin::Given(_) => issued.hash == stored.hash,
    };
    let terms = |terms: &InvoiceTerms| (terms.kind, terms.amount_msat, terms.min_final_cltv);
    is_hash_right
        && (stored.description.as_str(), stored.description_hash) == (description, description_hash)
        && terms(&stored.terms) == terms(&issued.terms)
        && invoice::offers_alike(&stored.payment_request, &issued.payment_request)
}

fn check_key(wanted: &Wanted) -> Result<(), ApiError> {
    if wanted.idempotency_key.len() > KEY_BYTES_MAX {
        return Err(ApiError::Invalid(format!("idempotency_key is longer than {KEY_BYTES_MAX} bytes")));
    }
    if wanted.origin == Origin::Stateless && !wanted.idempotency_key.is_empty() {
        return Err(ApiError::Invalid("a stateless invoice cannot have an idempotency_key".into()));
    }
    Ok(())
}

/// The same key gives the same id at every replica; without a key the invoice's hash is name enough.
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
    let wrong = |_| ApiError::Invalid(format!("{field}: it has {} bytes, and 32 are needed", bytes.len()));
    bytes.try_into().map_err(wrong)
}
