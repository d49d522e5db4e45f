use super::refusals::{LINES_MAX, WINDOW};
use super::*;
use axum::body::Body;
use futures::FutureExt as _;
use mux_raft::types::ApplicationId;
use std::io::{Read as _, Seek as _};
use tower::ServiceExt as _;

/// Runs `test` and returns the log lines that it caused, in the text format.
async fn logged(test: impl Future<Output = ()>) -> Vec<String> {
    let mut file = tempfile::tempfile().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(file.try_clone().unwrap());
    // With only one subscriber, `tracing` lets another test's thread cache a call site as disabled.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _default = tracing::subscriber::set_default(subscriber.finish());
    test.await;
    let mut text = String::new();
    file.rewind().and_then(|()| file.read_to_string(&mut text)).unwrap();
    text.lines().map(str::to_owned).collect()
}

fn request(path: &str) -> Request {
    http::Request::post(path).extension(Credential::Macaroon(7)).body(Body::empty()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn refusals_are_limited_per_reason_and_the_rest_is_counted() {
    let (log, call) = (RefusalLog::default(), CallRecord::of(&request("/lnmux.Service/GetInfo")));
    let lines = logged(async {
        (0..LINES_MAX + 25).for_each(|_| log.record(&call, "missing"));
        log.record(&call, "revoked");
        tokio::time::sleep(WINDOW * 2).await;
        log.record(&call, "missing");
    })
    .await;
    let count = |part: &str| lines.iter().filter(|line| line.contains(part)).count();
    assert_eq!(count("reason=\"missing\" credential"), LINES_MAX as usize + 1, "{lines:#?}");
    assert_eq!(
        (count("reason=\"revoked\""), count("reason=\"missing\" suppressed=25")),
        (1, 1),
        "{lines:#?}"
    );
}

#[tokio::test]
async fn an_interrupted_action_is_logged_and_its_text_cannot_forge_a_line() {
    let hang = async |request: Request| {
        let text = format!("a\" result=\"Ok\"\nforged{}", "é".repeat(10 * TEXT_MAX));
        describe(&tonic::Request::from_http(request), |_| text);
        std::future::pending::<()>().await;
    };
    let api = axum::Router::new().fallback(hang).layer(axum::middleware::from_fn(log_action));
    let lines = logged(async {
        for path in ["/mux.v1.ClusterService/AddMember", "/mux.v1.ClusterService/GetStatus"] {
            assert!(api.clone().oneshot(request(path)).now_or_never().is_none());
        }
    })
    .await;
    let [line] = &lines[..] else { panic!("{lines:#?}") };
    assert!(line.contains(r#"AddMember" detail="a\" result=\"Ok\"\nforged"#), "{line}");
    assert!(line.ends_with(r#"result="Interrupted" credential="macaroon" root_key=7"#), "{line}");
    assert!(line.chars().count() < 2 * TEXT_MAX);
}

#[test]
fn padding_cannot_hide_the_name_of_a_file() {
    assert_eq!(path(&format!("/etc/mux/{}admin.macaroon", "./".repeat(300))), "/etc/mux/admin.macaroon");
    let long = path(&format!("/etc/{}mux/admin.macaroon", "mux/../".repeat(100)));
    assert!(long.len() == PATH_MAX && long.ends_with("mux/admin.macaroon"), "{long}");
}

#[tokio::test]
async fn a_cancellation_is_logged_with_its_application() {
    let api = axum::Router::new().fallback(async || ()).layer(axum::middleware::from_fn(log_action));
    let lines = logged(async {
        for service in ["invoicesrpc.Invoices", "lnmux.Service", "mux.v1.InvoiceService"] {
            let mut call = request(&format!("/{service}/CancelInvoice"));
            call.extensions_mut().insert(Credential::Application(ApplicationId::new(0xab).unwrap(), 7));
            call.extensions_mut().insert(ApplicationName("shop".into()));
            let Ok(_) = api.clone().oneshot(call).await;
        }
    })
    .await;
    let caller = r#"root_key=7 application="shop" application_id=000000ab"#;
    assert_eq!(lines.iter().filter(|line| line.ends_with(caller)).count(), 3, "{lines:#?}");
}
