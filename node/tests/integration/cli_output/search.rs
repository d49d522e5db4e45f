//! Tests `muxcli search` for invoices. The console's tests cover outgoing payments.

use super::server::{Server, ServerOptions, front_node};
use super::{assert_stderr, muxcli, succeeded, text};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_proto::mux::v1::add_invoice_request::What;
use mux_raft::machine::Command;
use mux_raft::machine::command::FinalOutcome;
use serde_json::Value;

#[tokio::test]
async fn a_paid_invoice_is_found_by_whatever_the_customer_can_show() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..ServerOptions::default() }).await;
    let mut made = Vec::new();
    for (amount_msat, description) in [(5_000_400, "Green tea"), (7_000_000, "Black tea")] {
        let what = Some(What::Description(description.into()));
        let request = AddInvoiceRequest { amount_msat, what, ..Default::default() };
        made.push(server.invoices().await.add_invoice(request).await.unwrap().into_inner());
    }
    let (hash, request) = (hex::encode(&made[0].hash), &made[0].payment_request);
    let offers = vec![server.part(1, request, 5_000_400, 5_000_400)];
    server.run(Command::OfferHtlcs { node: front_node(1), session: 1, offers });
    server.finish(1, 1, FinalOutcome::Settled);
    let preimage = server.get(&made[0].hash).await.preimage;

    let search = async |arguments: &[&str]| muxcli(&server, &[&["search"], arguments].concat()).await;
    let cases: [(&[&str], &[u64]); 12] = [
        (&[&hash], &[1]),
        (&[&hex::encode(&preimage), "--amount", "1sat"], &[1]),
        (&[&BASE64_STANDARD.encode(&preimage)], &[1]),
        (&[&format!("LIGHTNING:{}", request.to_uppercase())], &[1]),
        (&[&format!("{}…", &request[..30])], &[1]),
        (&["green", "TEA"], &[1]),
        (&["tea", "--from", "2020-01", "--to", "2999-01"], &[2, 1]),
        (&["tea", "--to", "2020-01"], &[]),
        (&["--amount", "5000sat"], &[1]),
        (&["--amount", "5001sat"], &[1]),
        (&["black", "--amount", "5000sat"], &[]),
        (&[&"ab".repeat(32)], &[]),
    ];
    for (arguments, expected) in cases {
        let output = succeeded(search(&[arguments, &["--json"]].concat()).await);
        let found: Value = serde_json::from_slice(&output.stdout).unwrap();
        let indexes: Vec<_> = found["invoices"]
            .as_array()
            .unwrap()
            .iter()
            .map(|one| one["add_index"].as_u64().unwrap())
            .collect();
        assert_eq!((indexes.as_slice(), text(&output.stderr).as_str()), (expected, ""), "{arguments:?}");
    }

    let cut = succeeded(search(&["tea", "--limit", "1"]).await);
    assert!(text(&cut.stdout).starts_with("Invoices\nADDED") && text(&cut.stdout).ends_with("Black tea\n"));
    assert_stderr(&cut, "more invoices may match");
    assert_stderr(&search(&["--from", "2021-01", "--to", "2020-01"]).await, "the period is empty");
    for kind in ["invoice", "payment"] {
        let denied = muxcli(&server, &[kind, "show", &hex::encode(&preimage)]).await;
        assert_stderr(&denied, "`muxcli search` finds");
        assert!(!text(&denied.stderr).contains(&hex::encode(&preimage)));
    }
    let long = search(&[&hex::encode(&preimage).repeat(20)]).await;
    assert_stderr(&long, "too long");
    assert!(!long.status.success() && !text(&long.stderr).contains(&hex::encode(&preimage)));
}
