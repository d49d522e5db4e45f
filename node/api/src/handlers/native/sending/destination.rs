//! Turns what a customer gives into the invoice that `Pay` sends.

use crate::handlers::native::offers::fetch::{from_offer, take_turn};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::{FetchInvoiceRequest, PayRequest};
use mux_raft::machine::model::Recipient;
use mux_raft::types::Msat;
use muxd_common::input::amount::parse_amount;
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_common::input::pay_link::{PayLink, parse_pay_link};
use muxd_common::input::payment_request::parse_foreign_invoice;
use muxd_offers::offer::{self, ParsedOffer, TEXT_BYTES_MAX, looks_like_offer};
use muxd_replica::recipients::{bip353, lnurl_pay};
use muxd_replica::webhook::Target;
use std::fmt::Display;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The time for getting an invoice, and the part of it that a name in DNS may take before its address is tried.
const FETCH_WITHIN: Duration = Duration::from_secs(30);
const BY_NAME_WITHIN: Duration = Duration::from_secs(18);

/// What a call pays.
pub(super) enum Destination {
    Invoice(Box<ForeignInvoice>),
    Offer(Box<ParsedOffer>),
    Link(PayLink),
}

fn invalid(why: impl Display) -> ApiError {
    ApiError::Invalid(format!("destination: {why}"))
}

/// Returns the parameters of a BIP 321 URI in lower case, or nothing for any other text.
fn uri_parameters(text: &str) -> Vec<String> {
    let parameters = text.trim().split(['?', '&']).skip(1).map(str::to_ascii_lowercase);
    if text.to_ascii_lowercase().contains("bitcoin:") { parameters.collect() } else { Vec::new() }
}

/// Returns the request's amount, or else that of its URI, or else 0. A shop that approves the URI's amount must not pay a larger
/// invoice inside it.
pub(super) fn given_amount(request: &PayRequest) -> Result<Msat, ApiError> {
    let parameters = uri_parameters(&request.destination);
    match parameters.iter().find_map(|one| one.strip_prefix("amount=")) {
        Some(btc) if request.amount_msat == 0 => parse_amount(&format!("{btc}btc"))
            .map_err(|_| invalid("the URI's amount is not a number of bitcoins")),
        _ => Ok(Msat(request.amount_msat)),
    }
}

impl Destination {
    pub(super) fn parse(text: &str) -> Result<Self, ApiError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(invalid(format_args!("use at most {TEXT_BYTES_MAX} bytes")));
        }
        if uri_parameters(text).iter().any(|one| one.starts_with("req-")) {
            return Err(invalid(
                "the URI requires a parameter that the cluster does not know: ask for an invoice",
            ));
        }
        if looks_like_offer(text) {
            return offer::parse(text).map(|offer| Self::Offer(Box::new(offer))).map_err(invalid);
        }
        match parse_pay_link(text).map_err(invalid)? {
            Some(link) => Ok(Self::Link(link)),
            None => {
                parse_foreign_invoice(text).map(|invoice| Self::Invoice(Box::new(invoice))).map_err(invalid)
            }
        }
    }

    /// Returns the amount to pay. `given` is the request's, or 0.
    pub(super) fn amount(&self, given: Msat) -> Result<Msat, ApiError> {
        let own = match self {
            Self::Invoice(invoice) => invoice.amount_msat.map(Msat),
            Self::Offer(offer) => offer.amount_msat(),
            Self::Link(_) => None,
        };
        match (own.unwrap_or(Msat::ZERO), given) {
            (Msat::ZERO, Msat::ZERO) => {
                Err(ApiError::Invalid("the destination has no amount: pass one".into()))
            }
            (amount, Msat::ZERO) | (Msat::ZERO, amount) => Ok(amount),
            (own, given) if own == given => Ok(own),
            (own, given) => Err(invalid(format_args!("it is for {own}, but the payment is for {given}"))),
        }
    }

    /// Returns the invoice to pay, and where it was fetched.
    pub(super) async fn invoice(
        self,
        context: &Context,
        root_key: u64,
        amount: Msat,
        deadline: Instant,
    ) -> Result<(Box<ForeignInvoice>, Option<Recipient>), ApiError> {
        let deadline = deadline.min(Instant::now() + FETCH_WITHIN);
        let turn = || take_turn(context, Some(root_key), deadline);
        let (recipient, fetched) = match self {
            Self::Invoice(invoice) => return Ok((invoice, None)),
            Self::Offer(offer) => {
                let _turn = turn().await?;
                (Recipient::Offer(offer.id()), of_offer(context, &offer, amount, deadline).await?)
            }
            Self::Link(PayLink::Url(url)) => {
                let (target, _turn) =
                    (Target::parse(&url).map_err(|_| invalid("the LNURL has no valid URL"))?, turn().await?);
                (Recipient::Name(target.host.clone()), of_lnurl(context, target, amount, deadline).await?)
            }
            Self::Link(PayLink::Address { user, domain, is_dns_only }) => {
                let _turn = turn().await?;
                let until = deadline.min(Instant::now() + BY_NAME_WITHIN);
                let fetched = match Box::pin(of_name(context, &user, &domain, amount, until)).await {
                    Err(_) if !is_dns_only => {
                        let target = Target::parse(&format!("https://{domain}/.well-known/lnurlp/{user}"));
                        of_lnurl(
                            context,
                            target.map_err(|_| invalid("the domain is malformed"))?,
                            amount,
                            deadline,
                        )
                        .await
                    }
                    by_name => by_name,
                };
                (Recipient::Name(format!("{user}@{domain}")), fetched?)
            }
        };
        let refuse = |why: &dyn Display| {
            ApiError::Precondition(format!("{recipient} gave an unusable invoice: {why}"))
        };
        let invoice = parse_foreign_invoice(&fetched).map_err(|why| refuse(&why))?;
        if invoice.amount_msat != Some(amount.0) {
            return Err(refuse(&format_args!("it is not for {amount}")));
        }
        Ok((Box::new(invoice), Some(recipient)))
    }
}

async fn of_offer(
    context: &Context,
    offer: &ParsedOffer,
    amount: Msat,
    deadline: Instant,
) -> Result<String, ApiError> {
    let request = FetchInvoiceRequest { amount_msat: amount.0, ..Default::default() };
    Ok(Box::pin(from_offer(context, offer, &request, deadline)).await?.payment_request)
}

async fn of_name(
    context: &Context,
    user: &str,
    domain: &str,
    amount: Msat,
    deadline: Instant,
) -> Result<String, ApiError> {
    let refuse =
        |why: &dyn Display| ApiError::Precondition(format!("cannot pay {user}@{domain} by BIP 353: {why:#}"));
    let uri = bip353::resolve(user, domain, context.wiring.clock.wall_ms() / 1_000)
        .await
        .map_err(|why| refuse(&why))?;
    match Destination::parse(&uri) {
        Ok(Destination::Offer(offer)) => of_offer(context, &offer, amount, deadline).await,
        _ => Err(refuse(&"its record has no BOLT 12 offer")),
    }
}

async fn of_lnurl(
    context: &Context,
    target: Target,
    amount: Msat,
    deadline: Instant,
) -> Result<String, ApiError> {
    let (sender, host) = (context.webhook_sender(), target.host.clone());
    match timeout_at(deadline, Box::pin(lnurl_pay::fetch(&sender, target, amount))).await {
        Ok(fetched) => {
            fetched.map_err(|why| ApiError::Precondition(format!("{host} gave no invoice: {why:#}")))
        }
        Err(_) => Err(ApiError::Unavailable(format!("{host} gave no invoice in time"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_amount_of_a_uri_counts_unless_the_request_has_one() {
        let given = |destination: &str, amount_msat| {
            given_amount(&PayRequest { destination: destination.into(), amount_msat, ..Default::default() })
                .ok()
        };
        let uri = "BITCOIN:?AMOUNT=0.001&lightning=lnbc1";
        assert_eq!([given(uri, 0), given(uri, 7)], [Some(Msat(100_000_000)), Some(Msat(7))]);
        assert_eq!(given("https://pay.example/?amount=1", 0), Some(Msat::ZERO));
        assert_eq!(given("bitcoin:?amount=all", 0), None);
    }
}
