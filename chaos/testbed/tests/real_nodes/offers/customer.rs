//! A node of either implementation that pays and issues offers.

use crate::network::TIMEOUT;
use crate::network::cln_node::ClnClient;
use crate::network::wallet::{Purchase, REPLY_TIMEOUT, Wallet};
use mux_raft::types::{PaymentHash, Preimage};
use serde_json::{Value, json};
use std::sync::Arc;

pub type Outcome = Result<PaymentHash, String>;

#[derive(derive_more::Display)]
pub enum Customer {
    #[display("{_0} (CLN)")]
    Cln(&'static str, ClnClient),
    #[display("{} (LDK)", _0.name)]
    Ldk(Arc<Wallet>),
}

impl Customer {
    /// Requests one invoice and pays it.
    pub async fn pay(&self, offer: &str, purchase: Purchase<'_>) -> Outcome {
        let pay = async {
            match self {
                Self::Cln(_, cln) => xpay(cln, &fetch_invoice(cln, offer, purchase).await?, 20).await,
                Self::Ldk(wallet) => Ok(Preimage(wallet.pay(offer, purchase).await?).payment_hash()),
            }
        };
        tokio::time::timeout(TIMEOUT, pay).await.map_err(|_| format!("still in flight after {TIMEOUT:?}"))?
    }

    pub async fn offer(&self, amount_msat: u64) -> String {
        match self {
            Self::Cln(name, cln) => {
                let offer = json!({ "amount": format!("{amount_msat}msat"), "description": name });
                cln.call("offer", offer).await["bolt12"].as_str().unwrap().to_owned()
            }
            Self::Ldk(wallet) => wallet.offer(amount_msat),
        }
    }

    /// Returns the amount of each payment that this node has received.
    pub async fn received_msat(&self) -> Vec<u64> {
        match self {
            Self::Cln(_, cln) => {
                let listed = cln.call("listinvoices", json!({})).await;
                let invoices = listed["invoices"].as_array().unwrap();
                invoices.iter().filter_map(|one| one["amount_received_msat"].as_u64()).collect()
            }
            Self::Ldk(wallet) => wallet.received_msat(),
        }
    }
}

pub async fn fetch_invoice(cln: &ClnClient, offer: &str, purchase: Purchase<'_>) -> Result<Value, String> {
    let mut request = json!({
        "offer": offer,
        "amount_msat": purchase.amount_msat,
        "quantity": purchase.quantity,
        "payer_note": purchase.note,
        "timeout": REPLY_TIMEOUT.as_secs(),
    });
    request.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    let fetched = cln.try_call("fetchinvoice", request).await;
    Ok(fetched.map_err(|error| format!("fetchinvoice: {error}"))?["invoice"].take())
}

pub async fn xpay(cln: &ClnClient, invoice: &Value, retry_seconds: u32) -> Outcome {
    // Forget the failures of earlier steps.
    cln.call("askrene-age", json!({ "layer": "xpay", "cutoff": u32::MAX })).await;
    let paid = cln.try_call("xpay", json!({ "invstring": invoice, "retry_for": retry_seconds })).await;
    let paid = paid.map_err(|error| format!("xpay: {error} for {invoice}"))?;
    let preimage = hex::decode(paid["payment_preimage"].as_str().unwrap()).unwrap();
    Ok(Preimage(preimage.try_into().unwrap()).payment_hash())
}
