//! `muxcli offer …`: manages the cluster's BOLT 12 offers, and fetches invoices for those of others.

mod args;
pub(super) mod foreign;
mod view;

pub(super) use args::{OfferCommand, RequestArgs};

use super::connect::{Client, GrpcClient};
use super::create_invoice::new_key;
use super::failover::CallEffect;
use super::failure::Failure;
use super::{output, qr};
use args::{DisplayArgs, NewOffer};
use mux_proto::mux::v1::offer_service_client::OfferServiceClient;
use mux_proto::mux::v1::{
    CreateOfferRequest, DisableOfferRequest, EnableOfferRequest, ListOffersRequest, Offer,
};
use muxd_offers::offer::bip353_record;
use serde_json::json as value;
use std::time::Duration;
use tonic::transport::Channel;

/// The default timeout of a call that first tests the front nodes.
const PATH_CHECK_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) type OfferApi = OfferServiceClient<Channel>;

impl GrpcClient for OfferApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

pub(super) async fn run(client: &mut Client, command: OfferCommand, as_json: bool) -> Result<(), Failure> {
    let (offer, display) = match command {
        OfferCommand::Add(new) => return add(client, new, as_json).await,
        OfferCommand::List { app } => return list(client, app.unwrap_or_default(), as_json).await,
        OfferCommand::Fetch { offer, amount, request } => {
            let fetched = foreign::fetch(client, &offer, amount, &request).await?;
            return output::print(&view::fetched(&fetched, as_json));
        }
        OfferCommand::Show { offer, display } => {
            let request = ListOffersRequest { offer, ..Default::default() };
            (client.call(CallEffect::Reads, request, OfferApi::list_offers).await?.offers.pop(), display)
        }
        OfferCommand::Disable { offer } => {
            let call =
                client.call(CallEffect::Idempotent, DisableOfferRequest { offer }, OfferApi::disable_offer);
            (call.await?.offer, DisplayArgs::default())
        }
        OfferCommand::Enable { offer } => {
            let call =
                client.call(CallEffect::Idempotent, EnableOfferRequest { offer }, OfferApi::enable_offer);
            (call.await?.offer, DisplayArgs::default())
        }
    };
    show(&offer.unwrap_or_default(), &display, as_json)
}

async fn add(client: &mut Client, new: NewOffer, as_json: bool) -> Result<(), Failure> {
    let key = new.key.unwrap_or_else(new_key);
    let request = CreateOfferRequest {
        amount_msat: new.amount.map_or(0, |amount| amount.0),
        description: new.description.unwrap_or_default(),
        expiry_seconds: new.expiry.unwrap_or(0),
        quantity_max: new.max_quantity.unwrap_or(0),
        application: new.app.unwrap_or_default(),
        front_nodes: new.front_node,
        idempotency_key: key.clone(),
    };
    let limit = client.timeout_or(PATH_CHECK_TIMEOUT);
    let created = client.call_within(limit, CallEffect::Idempotent, request, OfferApi::create_offer).await;
    let created = created.map_err(|failure| match failure {
        Failure::Unknown(why) => Failure::Unknown(format!("{why}; run it again with --key {key}")),
        other => other,
    })?;
    output::warn(&created.warnings);
    show(&created.offer.unwrap_or_default(), &new.display, as_json)
}

async fn list(client: &mut Client, application: String, as_json: bool) -> Result<(), Failure> {
    let (mut request, mut offers) = (ListOffersRequest { application, ..Default::default() }, Vec::new());
    loop {
        let page = client.call(CallEffect::Reads, request.clone(), OfferApi::list_offers).await?;
        offers.extend(page.offers);
        if page.next_before == 0 {
            break;
        }
        request.before = page.next_before;
    }
    let listed: Vec<_> = offers.iter().map(view::to_json).collect();
    output::print(&output::render(as_json, &value!({ "offers": listed }), &view::list(&offers)))
}

fn show(offer: &Offer, display: &DisplayArgs, as_json: bool) -> Result<(), Failure> {
    let (mut fields, mut text) = (view::to_json(offer), view::to_text(offer));
    if let Some(address) = &display.bip353 {
        let record =
            bip353_record(address, &offer.offer).map_err(|error| Failure::Usage(error.to_string()))?;
        text.push_str(&format!("\nPublish this record in a zone that is signed with DNSSEC:\n{record}\n"));
        fields["bip353_record"] = record.into();
    }
    output::print(&output::render(as_json, &fields, &text))?;
    if display.qr { qr::show(&offer.offer, as_json) } else { Ok(()) }
}
