//! Lists, disables and enables offers.

use super::view;
use crate::handlers::shared::context::{Context, fresh_request};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::{ListOffersRequest, ListOffersResponse, Offer};
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::offers::{OfferRecord, StoredOffer};
use mux_raft::machine::{Command, State};
use mux_raft::types::Scope;
use muxd_common::input::encoded::decode;
use muxd_offers::offer::{self, ParsedOffer};
use tokio::time::Instant;

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// An offer as a user names it.
pub(crate) struct Reference {
    /// 8 to 64 lower-case hexadecimal digits.
    pub(crate) id_prefix: String,
    parsed: Option<ParsedOffer>,
}

impl Reference {
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        // REST returns the id in Base64.
        if text.ends_with('=')
            && let Some(id) = decode(text).filter(|id| id.len() == 32)
        {
            return Ok(Self { id_prefix: hex::encode(id.as_slice()), parsed: None });
        }
        let digits = text.trim().trim_matches(['"', '\'', '…', '.', ',']).trim_start_matches("0x");
        if !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let invalid =
                |error| ApiError::Invalid(format!("offer: expected an offer, or its id in hex: {error}"));
            let parsed = offer::parse(text).map_err(invalid)?;
            return Ok(Self { id_prefix: parsed.id().to_string(), parsed: Some(parsed) });
        }
        if !(8..=64).contains(&digits.len()) {
            return Err(ApiError::Invalid(
                "offer: expected an offer (lno1…), or 8 to 64 digits of its id".into(),
            ));
        }
        Ok(Self { id_prefix: digits.to_ascii_lowercase(), parsed: None })
    }

    fn matches(&self, offer: &OfferRecord) -> bool {
        let digits = offer.id.0.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        self.id_prefix.chars().zip(digits).all(|(typed, digit)| typed.to_digit(16) == Some(digit.into()))
    }

    fn find(&self, context: &Context, scope: Scope) -> Result<StoredOffer, ApiError> {
        let prefix = &self.id_prefix;
        context.read_cluster(|state| {
            let mut found = state
                .applications
                .offers()
                .filter(|one| scope.includes(one.record.owner) && self.matches(&one.record));
            match (found.next(), found.next()) {
                (Some(offer), None) => Ok(offer.clone()),
                (Some(_), Some(_)) => {
                    Err(ApiError::Invalid(format!("several offers start with {prefix}: use more digits")))
                }
                (None, _) => Err(ApiError::NotFound(format!(
                    "unknown offer {prefix}: `muxcli offer list` shows the offers"
                ))),
            }
        })
    }

    /// Rebuilds the record of one of the caller's offers from its text.
    fn recover(&self, context: &Context) -> Option<OfferRecord> {
        let record = offer::recover(&context.keys, context.config.network, self.parsed.as_ref()?);
        record.filter(|record| context.scope().includes(record.owner))
    }
}

pub(crate) async fn list(
    context: &Context,
    request: &ListOffersRequest,
    deadline: Instant,
) -> Result<ListOffersResponse, ApiError> {
    let limit = match request.limit as usize {
        0 => LIMIT_DEFAULT,
        limit @ 1..=LIMIT_MAX => limit,
        _ => return Err(ApiError::Invalid(format!("limit: a page has at most {LIMIT_MAX} offers"))),
    };
    context.consensus.read_barrier().await?;
    let scope = match request.application.as_str() {
        "" => context.scope(),
        name => Scope::Application(context.application_named(name)?),
    };
    let mut page: Vec<StoredOffer> = match request.offer.as_str() {
        "" => context.read_cluster(|state| {
            let older = state
                .applications
                .offers()
                .rev()
                .filter(|offer| request.before == 0 || offer.number < request.before);
            older.filter(|offer| scope.includes(offer.record.owner)).take(limit + 1).cloned().collect()
        }),
        text => vec![Reference::parse(text)?.find(context, scope)?],
    };
    let next_before = if page.len() > limit { page[limit - 1].number } else { 0 };
    page.truncate(limit);
    Ok(ListOffersResponse { offers: view::checked(context, &page, deadline).await, next_before })
}

pub(crate) async fn disable(
    context: &Context,
    reference: &Reference,
    deadline: Instant,
) -> Result<Offer, ApiError> {
    context.consensus.read_barrier().await?;
    let record = reference.find(context, context.scope())?.record;
    let command = ApplicationCommand::SetOfferDisabled { id: record.id, disabled: true };
    commit(context, command, &record, deadline).await
}

pub(crate) async fn enable(
    context: &Context,
    reference: &Reference,
    deadline: Instant,
) -> Result<Offer, ApiError> {
    context.consensus.read_barrier().await?;
    let (command, record) = match reference.find(context, context.scope()) {
        Ok(StoredOffer { record, .. }) => {
            (ApplicationCommand::SetOfferDisabled { id: record.id, disabled: false }, record)
        }
        Err(unknown) => {
            let record = reference.recover(context).ok_or(unknown)?;
            (ApplicationCommand::PutOffer(record.clone()), record)
        }
    };
    if record.expires_at_ms.is_some_and(|at_ms| at_ms <= context.read_cluster(State::date_ms)) {
        return Err(ApiError::Precondition("the offer has expired: create a new one".into()));
    }
    let offer = commit(context, command, &record, deadline).await?;
    if offer.id[..] != record.id.0 {
        return Err(ApiError::Exists("a newer offer has the same idempotency key: use that offer".into()));
    }
    Ok(offer)
}

/// Commits a command, and returns the stored offer with the record's owner and nonce.
pub(crate) async fn commit(
    context: &Context,
    command: ApplicationCommand,
    record: &OfferRecord,
    deadline: Instant,
) -> Result<Offer, ApiError> {
    context.submit(Command::from(command), fresh_request(), deadline).await?;
    let stored = context
        .read_cluster(|state| state.applications.offer_with_nonce(record.owner, &record.nonce).cloned());
    let offer = view::checked(context, stored.as_slice(), deadline).await.pop();
    offer.ok_or_else(|| ApiError::NotFound("the offer is no longer stored".into()))
}
