//! The binary macaroon format, its identifier and its caveats.

use axum::body::Body;
use axum::http::{Request, Response};
use mux_raft::clock::SystemClock;
use muxd_access::macaroon::Admission;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::macaroon::{Bakery, Macaroon, Standard};
use std::sync::{Arc, LazyLock};

use tower::{Layer as _, Service as _, service_fn};

static KEYS: LazyLock<ClusterKeys> = LazyLock::new(|| ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32])));

/// Presents `data` as a macaroon, and as a caveat of a read-only macaroon. Neither may permit a write.
pub fn run(data: &[u8]) {
    if let Ok(macaroon) = Macaroon::parse(data) {
        let encoded = macaroon.to_bytes();
        let again = Macaroon::parse(&encoded).expect("an encoded macaroon must parse");
        assert_eq!(again.to_bytes(), encoded);
    }
    let restricted = bake(Standard::ReadOnly).with_caveat(&String::from_utf8_lossy(data));
    assert!(!may_add_invoice(data) && !may_add_invoice(&restricted.to_bytes()));
}

/// Caveats, and a read-only macaroon.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let caveats = ["time-before 2100-01-01T00:00:00Z", "ipaddr 127.0.0.1", "iprange 127.0.0.0/8"];
    let macaroon = bake(Standard::ReadOnly).with_caveat(caveats[0]).to_bytes().to_vec();
    caveats.map(Vec::from).into_iter().chain([macaroon]).collect()
}

fn bake(kind: Standard) -> Macaroon {
    Bakery::new(&KEYS).bake_standard(kind, &[0; 16])
}

fn may_add_invoice(macaroon: &[u8]) -> bool {
    let admission =
        Admission::by_macaroon(Bakery::new(&KEYS), Arc::new(|_| false), Arc::new(SystemClock::new()));
    let request = Request::post("/lnrpc.Lightning/AddInvoice").header("macaroon", hex::encode(macaroon));
    let mut is_admitted = false;
    let service = service_fn(|_: Request<()>| {
        is_admitted = true;
        std::future::ready(Ok::<_, !>(Response::new(Body::empty())))
    });
    // The middleware admits or rejects the request in `call`, so the returned future need not be polled.
    drop(admission.layer(service).call(request.body(()).expect("the macaroon header should be valid")));
    is_admitted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invoice_macaroon_is_authorized_to_add_invoices() {
        assert!(may_add_invoice(&bake(Standard::Invoice).to_bytes()));
    }
}
