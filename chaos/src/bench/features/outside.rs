//! A web server outside the cluster: a slow webhook receiver, and a customer's LNURL.

use super::calls::payout;
use anyhow::Result;
use axum::Router;
use axum::routing::{get, post};
use lightning::bitcoin::bech32::{self, Bech32, Hrp};
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

const RECEIVER_TIME: Duration = Duration::from_millis(200);

pub(super) struct Outside {
    address: SocketAddr,
    delivered: Arc<AtomicUsize>,
    _server: AbortOnDropHandle<std::io::Result<()>>,
}

impl Outside {
    pub(super) async fn start() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, delivered) = (listener.local_addr()?, Arc::<AtomicUsize>::default());
        let count = Arc::clone(&delivered);
        let receive = move |_event: bytes::Bytes| async move {
            tokio::time::sleep(RECEIVER_TIME).await;
            count.fetch_add(1, Ordering::Relaxed);
        };
        let callback = format!("http://{address}/invoice");
        let terms = json!({ "tag": "payRequest", "callback": callback, "minSendable": 1, "maxSendable": 9_000, "metadata": "[]" });
        let routes = Router::new()
            .route("/events", post(receive))
            .route("/terms", get(terms.to_string()))
            .route("/invoice", get(async || json!({ "pr": payout() }).to_string()));
        let server = AbortOnDropHandle::new(tokio::spawn(axum::serve(listener, routes).into_future()));
        Ok(Self { address, delivered, _server: server })
    }

    pub(super) fn webhook_url(&self) -> String {
        format!("http://{}/events", self.address)
    }

    pub(super) fn delivered(&self) -> usize {
        self.delivered.load(Ordering::Relaxed)
    }

    pub(super) fn lnurl(&self) -> Result<String> {
        Ok(bech32::encode::<Bech32>(
            Hrp::parse("lnurl")?,
            format!("http://{}/terms", self.address).as_bytes(),
        )?)
    }
}
