//! A webhook receiver that follows docs/webhooks.md. It records deliveries, and can simulate a busy or slow
//! application.

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use hmac::{Hmac, KeyInit as _, Mac as _};
use parking_lot::Mutex;
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

/// The payload of a delivery: a change of an invoice's state.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct InvoiceChange {
    /// The event's sequence number.
    pub sequence: u64,
    /// The invoice's payment hash, in hex.
    pub payment_hash: String,
    /// The invoice state as named in `mux.v1`, without the prefix.
    pub state: String,
    /// The amount that is held, being settled or received.
    pub amount_msat: Option<u64>,
    /// The ID of the HTLC set that is held or being settled, in hex.
    pub set_id: Option<String>,
}

impl fmt::Display for InvoiceChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "event {}: invoice {} is {}", self.sequence, self.payment_hash, self.state)?;
        self.amount_msat.map_or(Ok(()), |amount| write!(f, " with {amount} msat"))
    }
}

/// A fault that the receiver injects into one delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliveryFault {
    /// Accept the delivery immediately.
    #[default]
    None,
    /// Reject the delivery with status 503.
    Busy,
    /// Accept the delivery after this delay.
    Slow(Duration),
}

/// Chooses the fault for a delivery, given the event's sequence number and the number of earlier attempts.
pub type FaultPolicy = Box<dyn Fn(u64, u32) -> DeliveryFault + Send + Sync>;

/// A record of the deliveries received.
#[derive(Clone, Debug, Default)]
pub struct DeliveryLog {
    /// The accepted changes in order of acceptance, without duplicates.
    pub told: Vec<InvoiceChange>,
    /// Number of duplicate deliveries.
    pub repeated: u64,
    /// Number of deliveries rejected on purpose.
    pub turned_away: u64,
    /// Number of deliveries delayed on purpose.
    pub kept_waiting: u64,
    /// Descriptions of invalid deliveries: badly signed, unparsable, or inconsistent with an earlier delivery.
    pub wrong: Vec<String>,
}

/// A webhook receiver; see the [module](self). Stops accepting connections when dropped.
pub struct Receiver {
    address: SocketAddr,
    shared: Arc<ReceiverState>,
    serving: Option<AbortOnDropHandle<()>>,
}

struct ReceiverState {
    fault_policy: FaultPolicy,
    /// The signing key for each URL path.
    keys: Mutex<BTreeMap<String, Vec<u8>>>,
    deliveries: Mutex<DeliveryState>,
}

#[derive(Default)]
struct DeliveryState {
    notes: DeliveryLog,
    by_id: BTreeMap<String, MessageHistory>,
}

#[derive(Default)]
struct MessageHistory {
    attempts: u32,
    taken: Option<InvoiceChange>,
}

#[derive(Deserialize)]
struct WebhookBody {
    data: InvoiceChange,
}

impl Receiver {
    /// Listens on a free port of this address.
    ///
    /// # Errors
    /// The port cannot be bound.
    pub async fn start(ip: IpAddr, fault_policy: FaultPolicy) -> std::io::Result<Self> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let mut receiver = Self::at(listener.local_addr()?, fault_policy);
        let router = receiver.router();
        let serving = tokio::spawn(async move {
            // `serve` never returns.
            let _ = axum::serve(listener, router).await;
        });
        receiver.serving = Some(AbortOnDropHandle::new(serving));
        Ok(receiver)
    }

    /// Creates a receiver without a listener. The caller must serve [`Receiver::router`] at this address.
    #[must_use]
    pub fn at(address: SocketAddr, fault_policy: FaultPolicy) -> Self {
        let shared =
            Arc::new(ReceiverState { fault_policy, keys: Mutex::default(), deliveries: Mutex::default() });
        Self { address, shared, serving: None }
    }

    /// Returns the HTTP router that handles deliveries.
    pub fn router(&self) -> Router {
        Router::new().fallback(take).with_state(Arc::clone(&self.shared))
    }

    /// Returns the webhook URL for a path, which must begin with `/`.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Starts accepting deliveries to this path that are signed with this secret (`whsec_…`).
    ///
    /// # Errors
    /// The secret is malformed.
    pub fn expect(&self, path: &str, secret: &str) -> Result<(), String> {
        let text =
            secret.strip_prefix("whsec_").ok_or("invalid webhook secret: it must begin with whsec_")?;
        let key = STANDARD
            .decode(text)
            .map_err(|error| format!("the webhook secret is not valid Base64: {error}"))?;
        self.shared.keys.lock().insert(path.to_owned(), key);
        Ok(())
    }

    /// Returns the deliveries received so far.
    #[must_use]
    pub fn notes(&self) -> DeliveryLog {
        self.shared.deliveries.lock().notes.clone()
    }
}

async fn take(
    State(shared): State<Arc<ReceiverState>>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> StatusCode {
    let Some(key) = shared.keys.lock().get(uri.path()).cloned() else {
        // The secret for this path is not registered yet. The cluster will retry.
        return StatusCode::NOT_FOUND;
    };
    let (id, change) = match read(&key, &headers, &body) {
        Ok(read) => read,
        Err(why) => {
            shared.deliveries.lock().notes.wrong.push(why);
            return StatusCode::BAD_REQUEST;
        }
    };
    let fault = shared.deliveries.lock().receive(&id, change.sequence, &shared.fault_policy);
    match fault {
        DeliveryFault::None => {}
        DeliveryFault::Busy => return StatusCode::SERVICE_UNAVAILABLE,
        DeliveryFault::Slow(pause) => tokio::time::sleep(pause).await,
    }
    shared.deliveries.lock().enter(id, change);
    StatusCode::NO_CONTENT
}

/// Verifies the signature and returns the message ID and payload. Ignores the timestamp's age, because tests skew
/// clocks.
fn read(key: &[u8], headers: &HeaderMap, body: &[u8]) -> Result<(String, InvoiceChange), String> {
    let header = |name: &str| {
        let value = headers.get(name).and_then(|value| value.to_str().ok());
        value.ok_or_else(|| format!("the delivery has no {name} header"))
    };
    let id = header("webhook-id")?;
    let mut mac = Hmac::<sha2::Sha256>::new_from_slice(key).map_err(|error| error.to_string())?;
    mac.update(format!("{id}.{}.", header("webhook-timestamp")?).as_bytes());
    mac.update(body);
    let expected = format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()));
    if !header("webhook-signature")?.split(' ').any(|given| given == expected) {
        return Err(format!("webhook message {id} has a wrong signature"));
    }
    let message: WebhookBody = serde_json::from_slice(body)
        .map_err(|error| format!("the body of webhook message {id} cannot be read: {error}"))?;
    Ok((id.to_owned(), message.data))
}

impl DeliveryState {
    fn receive(&mut self, id: &str, sequence: u64, fault_policy: &FaultPolicy) -> DeliveryFault {
        let known = self.by_id.entry(id.to_owned()).or_default();
        let fault = fault_policy(sequence, known.attempts);
        known.attempts += 1;
        match fault {
            DeliveryFault::None => {}
            DeliveryFault::Busy => self.notes.turned_away += 1,
            DeliveryFault::Slow(_) => self.notes.kept_waiting += 1,
        }
        fault
    }

    fn enter(&mut self, id: String, change: InvoiceChange) {
        let known = self.by_id.entry(id).or_default();
        match &known.taken {
            None => {
                known.taken = Some(change.clone());
                self.notes.told.push(change);
            }
            Some(taken) if *taken == change => self.notes.repeated += 1,
            Some(taken) => self
                .notes
                .wrong
                .push(format!("one message was delivered first as \"{taken}\" and then as \"{change}\"")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The published example of Standard Webhooks.
    const KEY: &str = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    fn headers(signature: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("webhook-id", "msg_p5jXN8AQM9LWM0D4loKWxJek".parse().unwrap());
        headers.insert("webhook-timestamp", "1614265330".parse().unwrap());
        headers.insert("webhook-signature", signature.parse().unwrap());
        headers
    }

    #[test]
    fn the_published_example_signature_is_accepted_and_a_wrong_signature_is_rejected() {
        let key = STANDARD.decode(KEY).unwrap();
        let read = |signature: &str| read(&key, &headers(signature), br#"{"test": 2432232314}"#).unwrap_err();
        let right = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
        assert!(read(right).contains("cannot be read"), "the example payload is not an invoice event");
        assert!(
            read(&format!("v1,AAAA {right}")).contains("cannot be read"),
            "one valid signature is enough"
        );
        assert!(read("v1,AAAA").contains("wrong signature"));
    }

    #[test]
    fn a_repeated_delivery_is_recorded_once_and_reported_if_its_content_differs() {
        let change = |state: &str| InvoiceChange {
            sequence: 7,
            payment_hash: "ab".into(),
            state: state.into(),
            amount_msat: None,
            set_id: None,
        };
        let mut deliveries = DeliveryState::default();
        deliveries.enter("evt_7".into(), change("OPEN"));
        deliveries.enter("evt_7".into(), change("OPEN"));
        assert_eq!((deliveries.notes.told.len(), deliveries.notes.repeated), (1, 1));
        assert!(deliveries.notes.wrong.is_empty());
        deliveries.enter("evt_7".into(), change("SETTLED"));
        assert_eq!((deliveries.notes.told.len(), deliveries.notes.wrong.len()), (1, 1));
    }
}
