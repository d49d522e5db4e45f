//! Tests how `muxcli invoice` shows and selects the invoices of applications.

use super::server::Server;
use super::{assert_stderr, connecting, muxcli, run, succeeded, text};

#[tokio::test]
async fn invoices_are_shown_and_filtered_by_their_application() {
    let server = Server::start().await;
    let files = &server.files;
    succeeded(muxcli(&server, &["app", "add", "shop", "--dir", files.dir.to_str().unwrap()]).await);
    let (rpc, macaroon) = (server.address.to_string(), files.dir.join("shop.macaroon"));
    succeeded(
        run(connecting(&rpc, &files.api_cert, &macaroon, &["invoice", "add", "5sat", "-d", "tea"])).await,
    );
    server.add(1_000).await;

    let all = text(&succeeded(muxcli(&server, &["invoice", "list"]).await).stdout);
    assert!(all.lines().count() == 3 && all.contains("APPLICATION") && all.contains(" shop "), "{all}");
    let own = succeeded(muxcli(&server, &["invoice", "list", "--app", "Shop", "--json"]).await);
    let own: serde_json::Value = serde_json::from_slice(&own.stdout).unwrap();
    assert_eq!(own["invoices"].as_array().unwrap().len(), 1);
    assert_eq!(own["invoices"][0]["application"], "shop");
    assert_stderr(&muxcli(&server, &["invoice", "list", "--app", "desk"]).await, "unknown application");
}
