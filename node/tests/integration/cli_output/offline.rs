//! Tests the features that work offline: `muxcli decode`, QR codes and `muxcli completion`.

use super::server::Server;
use super::{assert_stderr, bare, muxcli, run, text};
use std::io::Write as _;
use std::process::{Output, Stdio};

/// The BOLT 11 example with a description hash, a fallback address and a two-hop route hint.
const REQUEST: &str = "lnbc20m1pvjluezsp5zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zyg3zygspp5qqqsyqcyq5rqwzqfqqqsyqcyq5rqwzqfqqqsyqcyq5rqwzqfqypqhp58yjmdan79s6qqdhdzgynm4zwqd5d7xmw5fk98klysy043l2ahrqsfpp3qjmp7lwpagxun9pygexvgpjdc4jdj85fr9yq20q82gphp2nflc7jtzrcazrra7wwgzxqc8u7754cdlpfrmccae92qgzqvzq2ps8pqqqqqqpqqqqq9qqqvpeuqafqxu92d8lr6fvg0r5gv0heeeqgcrqlnm6jhphu9y00rrhy4grqszsvpcgpy9qqqqqqgqqqqq7qqzq9qrsgqdfjcdk6w3ak5pca9hwfwfh63zrrz06wwfya0ydlzpgzxkn5xagsqz7x9j4jwe7yj7vaf2k9lqsdk45kts2fd0fkr28am0u4w95tt2nsq76cqw0";

async fn decode(input: &'static str, arguments: &[&str]) -> Output {
    let mut command = bare(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

#[tokio::test]
async fn a_payment_request_is_decoded_without_a_cluster() {
    super::assert_golden("decode.txt", &run(bare(&["decode", REQUEST])).await);
    let (first, last) = REQUEST.split_at(100);
    let pieces = ["decode", &format!("lightning:{first}\n"), last, "--json"];
    super::assert_golden("decode.json", &run(bare(&pieces)).await);
    let piped = decode(REQUEST, &["decode"]).await;
    super::assert_golden("decode.txt", &piped);
    for (typed, told) in [
        ("bc1qar0srrr7xfkvy5l643lydnw9re59gtzzwf5mdq", "on-chain address"),
        ("me@shop.example", "Lightning address"),
    ] {
        let refused = run(bare(&["decode", typed])).await;
        assert_eq!(refused.status.code(), Some(2));
        assert_stderr(&refused, told);
    }
}

#[tokio::test]
async fn decode_escapes_control_characters_in_the_description() {
    let server = Server::start().await;
    let made = server.add_as_0_10_0("tea\nPayee  me\x1b[2J", "");
    let shown = text(&run(bare(&["decode", &made.payment_request])).await.stdout);
    assert!(shown.contains(r"tea\nPayee  me\x1b[2J") && !shown.contains('\x1b'), "{shown}");
}

#[tokio::test]
async fn a_qr_code_is_shown_only_if_the_terminal_is_wide_enough_and_never_within_json() {
    let code = |output: &[u8]| text(output).contains("\x1b[38;5;16;48;5;231m");
    let shown = run(bare(&["decode", REQUEST, "--qr"])).await;
    assert!(shown.status.success() && code(&shown.stdout));
    let json = run(bare(&["decode", REQUEST, "--qr", "--json"])).await;
    assert!(code(&json.stderr) && serde_json::from_slice::<serde_json::Value>(&json.stdout).is_ok());
    let mut narrow = bare(&["decode", REQUEST, "--qr"]);
    narrow.env("COLUMNS", "40");
    let narrow = run(narrow).await;
    assert!(narrow.status.success() && !code(&narrow.stdout));
    assert_stderr(&narrow, "this terminal has 40: widen the window");
    let server = Server::start().await;
    let made = muxcli(&server, &["invoice", "add", "5sat", "--qr"]).await;
    assert!(made.status.success() && code(&made.stdout), "{}", text(&made.stderr));
}

#[tokio::test]
async fn completion_scripts_are_generated_for_bash_zsh_and_fish() {
    for (shell, has) in
        [("bash", "complete -F _muxcli"), ("zsh", "#compdef muxcli"), ("fish", "complete -c muxcli")]
    {
        let script = run(bare(&["completion", shell])).await;
        let script = text(&script.stdout);
        assert!(
            script.contains(has) && script.contains("invoice") && script.contains("hold"),
            "{shell}: {script}"
        );
        let json = run(bare(&["completion", shell, "--json"])).await;
        let json: serde_json::Value = serde_json::from_slice(&json.stdout).unwrap();
        assert_eq!((json["shell"].as_str(), json["script"].as_str()), (Some(shell), Some(&*script)));
    }
}
