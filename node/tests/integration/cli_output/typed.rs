//! Tests the parsing of user input and the escaping of untrusted text.

use super::server::{Server, front_node};
use super::{assert_stderr, bare, muxcli, run, succeeded, text};

#[tokio::test]
async fn an_amount_is_parsed_and_echoed_or_refused_with_the_cause() {
    let server = Server::start().await;
    for (typed, cause) in [
        ("0,001btc", "a comma that could be misread"),
        ("1,5sat", "a comma that could be misread"),
        ("100", "has no unit"),
        ("5000 Msat", "millions of sat"),
    ] {
        let refused = muxcli(&server, &["invoice", "add", typed]).await;
        assert_eq!(refused.status.code(), Some(2), "{typed}");
        assert_stderr(&refused, cause);
    }
    for (typed, shown) in [
        (vec!["1000 msats"], "Amount   1 sat\n"),
        (vec!["0.001btc", "--expiry", "2 days"], "Amount   100,000 sat\n"),
        (vec!["100,000 sat", "--expiry", "1h"], "Amount   100,000 sat\n"),
        (vec!["0sat"], "Amount   any: the payer chooses\n"),
        (vec![], "Amount   any: the payer chooses\n"),
    ] {
        let arguments = ["invoice", "add"].into_iter().chain(typed.iter().copied()).collect::<Vec<_>>();
        let made = muxcli(&server, &arguments).await;
        assert!(
            text(&made.stdout).contains(shown),
            "{typed:?}: {}{}",
            text(&made.stdout),
            text(&made.stderr)
        );
        assert!(made.stderr.is_empty(), "{}", text(&made.stderr));
    }
}

#[tokio::test]
async fn an_invoice_that_few_wallets_can_pay_is_created_with_a_warning() {
    let server = Server::start().await;
    for (typed, told) in [
        (["1500msat", "--expiry", "1h"], "fractions"),
        (["5sat", "--expiry", "1"], "expires after 1 s"),
        (["5sat", "--min-final-cltv", "1008"], "1088 blocks in total"),
    ] {
        let arguments = ["invoice", "add"].into_iter().chain(typed).collect::<Vec<_>>();
        let made = muxcli(&server, &arguments).await;
        assert!(made.status.success());
        assert!(text(&made.stderr).contains(told), "{typed:?}: {}", text(&made.stderr));
    }
}

/// The invalid arguments are rejected before `muxcli` connects to a server.
#[tokio::test]
async fn common_value_formats_are_accepted_and_invalid_values_get_a_suggestion() {
    for (typed, told) in [
        (vec!["invoice", "list", "--limit", "1.000"], "write only digits"),
        (vec!["invoice", "add", "--min-final-cltv", "80 days"], "write only digits"),
        (vec!["member", "promote", "mux-3"], "a new mux-3 starts with id 4"),
        (vec!["invoice", "list", "--timeout", "1,5s"], "write a duration such as"),
        (
            vec!["htlc", "resolve", "lost", "--node", "n1", "--htlc-id", "1", "--chan-id", "638x1"],
            "such as 638x2765x0",
        ),
        (vec!["settings", "--auto-settle", "perhaps"], "write true or false"),
    ] {
        let refused = run(bare(&typed)).await;
        let said = text(&refused.stderr);
        assert!(refused.status.code() == Some(2) && said.contains(told), "{typed:?}: {said}");
    }
    let server = Server::start().await;
    let chan_id = ["htlc", "resolve", "lost", "--node", "n1", "--htlc-id", "1", "--chan-id", "638x2765x0"];
    let unknown = muxcli(&server, &chan_id).await;
    assert_eq!(unknown.status.code(), Some(1), "it is understood: {}", text(&unknown.stderr));
    for typed in [
        vec!["invoice", "list", "--limit", "1000"],
        vec!["invoice", "add", "5sat", "--min-final-cltv", "80", "--expiry", "30 min"],
        vec!["settings", "--auto-settle", "yes"],
    ] {
        let done = muxcli(&server, &typed).await;
        assert!(done.status.success(), "{typed:?}: {}", text(&done.stderr));
    }
}

#[tokio::test]
async fn a_repeated_key_shows_the_same_invoice_and_that_it_was_canceled() {
    let server = Server::start().await;
    let add = ["invoice", "add", "5sat", "--key", "o2", "--json"];
    let first = muxcli(&server, &add).await;
    let made: serde_json::Value = serde_json::from_slice(&first.stdout).unwrap();
    succeeded(muxcli(&server, &["invoice", "cancel", made["hash"].as_str().unwrap()]).await);
    let again = muxcli(&server, &add).await;
    assert!(again.status.success() && text(&again.stderr).contains("warning: "), "{}", text(&again.stderr));
    let again: serde_json::Value = serde_json::from_slice(&again.stdout).unwrap();
    assert_eq!(again["payment_request"], made["payment_request"]);
    assert!(again["warnings"][0].as_str().unwrap().contains("was canceled"), "{again}");
}

#[tokio::test]
async fn invoice_show_and_list_escape_control_characters_in_the_description() {
    let server = Server::start().await;
    let forged = "tea\nState        settled\x1b[2J \u{202e}tas";
    assert_stderr(&muxcli(&server, &["invoice", "add", "5sat", "-d", forged]).await, "character U+000A");
    let hash = &*server.add_as_0_10_0(forged, "").hash.to_string();
    for arguments in [vec!["invoice", "show", hash], vec!["invoice", "list"]] {
        let shown = text(&muxcli(&server, &arguments).await.stdout);
        assert!(shown.contains(r"tea\nState        settled\x1b[2J \u{202e}tas"), "{shown}");
        assert!(
            !shown.contains(['\x1b', '\u{202e}']) && !shown.contains("\nState        settled"),
            "{shown}"
        );
    }
    let json = muxcli(&server, &["invoice", "show", hash, "--json"]).await.stdout;
    assert!(!text(&json).contains(['\x1b', '\u{202e}']));
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    assert_eq!(json["description"], forged, "programs get what was written");
}

#[tokio::test]
async fn muxcli_accepts_a_utf_16_certificate_a_hex_macaroon_and_a_url_as_the_address() {
    let server = Server::start().await;
    let dir = tempfile::tempdir().unwrap();
    let [cert, macaroon] = ["api.pem", "admin.txt"].map(|name| dir.path().join(name));
    let pem = std::fs::read_to_string(&server.files.api_cert).unwrap();
    let wide = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    std::fs::write(&cert, wide.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let digits = hex::encode(std::fs::read(&server.files.admin_macaroon).unwrap());
    std::fs::write(&macaroon, format!("{digits}\n")).unwrap();
    let made = server.add(1_000).await;
    let hash = format!(" 0x{}", hex::encode_upper(&made.hash));
    let mut command = bare(&["invoice", "show", &hash, "--timeout", "10s", "--json"]);
    command.arg("--rpc").arg(format!("https://{}/", server.address));
    command.arg("--tls-cert").arg(cert).arg("--macaroon").arg(macaroon);
    let shown = run(command).await;
    assert!(text(&shown.stdout).contains("\"amount_msat\": 1000,"), "{}", text(&shown.stderr));
}

#[tokio::test]
async fn a_macaroon_in_place_of_its_path_is_refused_and_shown_nowhere() {
    use base64::Engine as _;
    let server = Server::start().await;
    server.run(mux_raft::machine::Command::raise_feature_level());
    let (node, cert) = (front_node(9).to_string(), server.files.api_cert.to_str().unwrap());
    let macaroon: Vec<u8> =
        [2, 1, 3].into_iter().chain((0..150_u8).map(|byte| byte.wrapping_mul(91))).collect();
    for text_of_it in [hex::encode(&macaroon), base64::prelude::BASE64_STANDARD.encode(&macaroon)] {
        let add =
            ["front-node", "add", &node, "--alias", "carol", "--endpoint", "127.0.0.1:1", "--lnd-cert", cert];
        let refused =
            muxcli(&server, &[&add[..], &["--no-check", "--lnd-macaroon", &text_of_it]].concat()).await;
        assert_eq!(refused.status.code(), Some(2));
        let said = text(&refused.stderr);
        assert!(said.contains("pass the path") && !said.contains(&text_of_it), "{said}");
        // The server also rejects the macaroon when another client sends it.
        let request = mux_proto::mux::v1::AddFrontNodeRequest {
            pub_key: front_node(9).0.to_vec().into(),
            alias: "carol".into(),
            endpoints: vec![mux_proto::mux::v1::FrontNodeEndpoint {
                address: "127.0.0.1:1".into(),
                tls_cert: std::fs::read_to_string(cert).unwrap(),
            }],
            macaroon_path: text_of_it.clone(),
            no_check: true,
            ..Default::default()
        };
        let refused = server.cluster().await.add_front_node(request).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        assert!(!refused.message().contains(&text_of_it), "{refused}");
    }
    let listed = muxcli(&server, &["front-node", "list"]).await;
    assert!(!text(&listed.stdout).contains("carol"));
}

#[tokio::test]
async fn a_blank_alias_or_an_alias_with_control_characters_is_refused() {
    let server = Server::start().await;
    server.run(mux_raft::machine::Command::raise_feature_level());
    let (node, cert) = (front_node(9).to_string(), server.files.api_cert.to_str().unwrap());
    for alias in [" ", "carol\nfront node n1 is removed", "\x1b[2Jcarol"] {
        let add =
            ["front-node", "add", &node, "--alias", alias, "--endpoint", "127.0.0.1:1", "--lnd-cert", cert];
        let refused =
            muxcli(&server, &[&add[..], &["--no-check", "--lnd-macaroon", "carol.macaroon"]].concat()).await;
        assert_eq!(refused.status.code(), Some(1), "{alias:?}");
        assert!(text(&refused.stderr).starts_with("muxcli: alias: "), "{}", text(&refused.stderr));
    }
}

#[tokio::test]
async fn an_endpoint_with_the_peer_port_is_refused_and_the_grpc_port_is_suggested() {
    let server = Server::start().await;
    let (node, cert) = (front_node(9).to_string(), server.files.api_cert.to_str().unwrap());
    let uri = format!("{node}@carol.example:9735");
    let add = ["front-node", "add", &uri, "--alias", "carol", "--endpoint", &uri, "--lnd-cert", cert];
    let refused = muxcli(&server, &[&add[..], &["--lnd-macaroon", "carol.macaroon"]].concat()).await;
    assert_eq!(refused.status.code(), Some(1));
    assert_stderr(&refused, "usually carol.example:10009");
}
