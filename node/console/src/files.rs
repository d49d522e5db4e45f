//! Serves the console's files under `/console/`. They contain no data, so they need no macaroon.

use axum::body::Body;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use ring::digest::{Context, SHA256};
use std::sync::LazyLock;

macro_rules! embedded {
    ($($name:literal,)*) => { [$(($name, include_str!(concat!("../assets/", $name))),)* RUNBOOKS] };
}

const RUNBOOKS: (&str, &str) = ("runbooks.txt", include_str!(concat!(env!("OUT_DIR"), "/runbooks.txt")));

/// Each file's name and contents.
const FILES: &[(&str, &str)] = &embedded![
    "api.js",
    "backup-check.js",
    "bip353.js",
    "console.css",
    "dialog.js",
    "dom.js",
    "export.js",
    "format.js",
    "icon.svg",
    "index.html",
    "input.js",
    "live.js",
    "login.js",
    "main.js",
    "markdown.js",
    "pages/addresses.js",
    "pages/applications.js",
    "pages/backup.js",
    "pages/budget.js",
    "pages/channels.js",
    "pages/chart.js",
    "pages/cluster-timeline.js",
    "pages/firewall-limits.js",
    "pages/firewall-peers.js",
    "pages/firewall.js",
    "pages/front-nodes.js",
    "pages/invoice-dialogs.js",
    "pages/invoice.js",
    "pages/invoices.js",
    "pages/ledger.js",
    "pages/new-webhook.js",
    "pages/offer.js",
    "pages/offers.js",
    "pages/overview.js",
    "pages/payment-list.js",
    "pages/payment.js",
    "pages/payments.js",
    "pages/qr.js",
    "pages/replicas.js",
    "pages/runbook.js",
    "pages/search.js",
    "pages/topology.js",
    "pages/webhooks.js",
    "parts.js",
];

/// Only the console's own scripts and styles run, and they can contact only this server. Trusted Types without any
/// policy make the browser reject every assignment of a string as HTML.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// One entity tag for all files, which changes with any of them.
static VERSION: LazyLock<HeaderValue> = LazyLock::new(|| {
    let mut digest = Context::new(&SHA256);
    FILES.iter().for_each(|(_, text)| digest.update(text.as_bytes()));
    HeaderValue::try_from(format!("\"{:.16}\"", hex::encode(digest.finish())))
        .expect("hexadecimal digits should be a valid header value")
});

/// Returns the response if the request is for the console, and `None` otherwise.
#[must_use]
pub fn serve(request: &Parts) -> Option<Response<Body>> {
    if request.method != Method::GET && request.method != Method::HEAD {
        return None;
    }
    let name = match request.uri.path() {
        "/console" => return Some(redirect()),
        // Programs get LND's error for this path.
        "/" if accepts_html(&request.headers) => return Some(redirect()),
        "/console/" => "index.html",
        path => path.strip_prefix("/console/")?,
    };
    let (_, text) = FILES.iter().find(|(known, _)| *known == name)?;
    let mut response = Response::new(Body::empty());
    if request.headers.get(IF_NONE_MATCH) == Some(&*VERSION) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else if request.method == Method::GET {
        *response.body_mut() = Body::from(*text);
    }
    let headers = response.headers_mut();
    protect(headers);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(ETAG, VERSION.clone());
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type(name)));
    Some(response)
}

/// Adds the headers that keep browsers from storing a response, embedding it in another site or misreading its type.
pub fn protect(headers: &mut HeaderMap) {
    for (name, value) in [
        ("cache-control", "no-store"),
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        ("x-content-type-options", "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

fn accepts_html(headers: &HeaderMap) -> bool {
    headers.get("accept").is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"))
}

/// The location is relative, so that a reverse proxy can add a path prefix.
fn redirect() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static("console/"));
    response
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("txt") => "text/plain; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(path: &str, header: (&str, &str)) -> Option<Response<Body>> {
        serve(&http::Request::get(path).header(header.0, header.1).body(()).unwrap().into_parts().0)
    }

    #[test]
    fn only_the_listed_files_are_served_and_an_unchanged_one_is_not_sent_again() {
        let page = get("/console/", ("accept", "*/*")).unwrap();
        assert!(
            page.headers()["content-security-policy"].to_str().unwrap().starts_with("default-src 'none'")
        );
        let again = get("/console/main.js", ("if-none-match", page.headers()[ETAG].to_str().unwrap()));
        assert_eq!(again.unwrap().status(), StatusCode::NOT_MODIFIED);
        assert_eq!(get("/", ("accept", "text/html,*/*")).unwrap().status(), StatusCode::FOUND);
        for path in ["/", "/console/../Cargo.toml", "/console/missing.js", "/v1/getinfo"] {
            assert!(get(path, ("accept", "*/*")).is_none(), "{path}");
        }
    }
}
