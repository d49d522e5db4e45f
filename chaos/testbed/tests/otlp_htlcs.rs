//! Checks that each HTLC is exported as a span from interception to resolution, and that the HTLCs of one payment share
//! a trace. This is a separate program because it installs a global tracing subscriber.

#![allow(clippy::unwrap_used, reason = "a test's support may panic like a test")]

#[path = "simulated_lnd/link/lnd.rs"]
#[allow(dead_code, reason = "shared with the link tests")]
mod lnd;
#[path = "../../../node/tests/otlp_support/mod.rs"]
mod otlp_support;
#[path = "simulated_lnd/link/payments.rs"]
#[allow(dead_code, reason = "shared with the link tests")]
mod payments;

use lnd::{TIMEOUT, TestLnd, until};
use muxd_replica::link::LinkPhase;
use muxd_setup::config::Config;
use muxd_setup::init::{ClusterPlan, write_cluster};
use muxd_setup::logs::init_logs;
use opentelemetry_proto::tonic::trace::v1::Span;
use otlp_support::collect;
use payments::{AMOUNT, hash, htlc, new_log, start_links};

/// The byte that fills the preimage of the two-part payment.
const SPLIT: u8 = 7;
const WHOLE: u8 = 8;

fn details(span: &Span) -> String {
    format!("{:?} {:?}", span.attributes, span.events)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_htlc_is_a_span_in_its_payments_trace_from_interception_to_response() {
    let (address, mut spans) = collect().await;
    let dir = tempfile::tempdir().unwrap();
    let files = write_cluster(&ClusterPlan::loopback(dir.path().join("cluster"), 1)).unwrap();
    let settings = [
        format!("telemetry.otlp.endpoint=http://{address}"),
        "telemetry.otlp.sample_ratio=1.0".to_owned(),
        "log.filter=warn".to_owned(),
    ];
    let telemetry = init_logs(&Config::parse(&files.replicas[0].config, &settings).unwrap()).unwrap();
    let lnd = TestLnd::start().await;
    let (config, log) = (lnd.links_config(), new_log());
    let links = start_links(config, log);
    until("the link is up", || links.status()[0].phase == LinkPhase::Up && lnd.has_interceptor()).await;

    let mut part = htlc(SPLIT);
    (part.outgoing_amount_msat, part.incoming_amount_msat) = (AMOUNT / 2, AMOUNT / 2);
    lnd.add(part.clone());
    lnd.add(htlc(WHOLE));
    until("the single-part payment is settled", || lnd.actions().len() == 1).await;
    lnd.add(part);
    until("all are settled", || lnd.actions().len() == 3).await;
    links.stop().await;
    tokio::task::spawn_blocking(|| telemetry.end()).await.unwrap();

    let mut all = Vec::new();
    let ended = async {
        while all.iter().filter(|span: &&Span| span.name == "htlc").count() < 3 {
            all.push(spans.recv().await.unwrap());
        }
    };
    tokio::time::timeout(TIMEOUT, ended).await.unwrap();
    while let Ok(span) = spans.try_recv() {
        all.push(span);
    }
    for (payment, htlcs) in [(SPLIT, 2), (WHOLE, 1)] {
        let id = &hash(payment).0[..16];
        let of_it = |name: &str| {
            all.iter().filter(|span| span.trace_id == id && span.name == name).collect::<Vec<_>>()
        };
        let (delivered, screened) = (of_it("htlc"), of_it("screen"));
        assert_eq!((delivered.len(), screened.len()), (htlcs, htlcs), "{all:#?}");
        for htlc in &delivered {
            assert_eq!(
                htlc.parent_span_id,
                hash(payment).0[16..24],
                "the parent span id is derived from the payment hash"
            );
            let details = details(htlc);
            assert!(details.contains("HTLC answered") && details.contains("settle"), "{details}");
            assert!(screened.iter().any(|screen| screen.parent_span_id == htlc.span_id));
            // Compare only start times. A child span can end after its HTLC, because the entry may be applied before
            // the proposal call returns.
            let begin = |span: &Span| span.start_time_unix_nano;
            assert!(all.iter().all(|span| span.parent_span_id != htlc.span_id || begin(span) >= begin(htlc)));
        }
        // A log entry may carry HTLCs of several payments. Its span is then in one trace and linked to the others.
        let carries = |span: &&Span| {
            span.name == "htlcs_proposed"
                && (span.trace_id == id || span.links.iter().any(|link| link.trace_id == id))
        };
        assert!(all.iter().filter(carries).count() >= 1, "{all:#?}");
    }
    let secrets = [SPLIT, WHOLE].map(|payment| hex::encode([payment; 32]));
    let all = format!("{all:?}");
    assert!(!secrets.iter().any(|preimage| all.contains(preimage)), "no preimage is in them");
}
