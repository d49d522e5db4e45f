//! REST calls over WebSocket, as LND provides them for browsers. Each line of the response is one WebSocket message.
//!
//! The query parameter `method` selects an HTTP method other than GET. For POST, the first message is the request body.
//! The client sends the macaroon in the usual REST header or, because browsers cannot set WebSocket headers, as the
//! subprotocol `Grpc-Metadata-Macaroon+<hex>`.

use super::Rest;
use super::call::{BODY_BYTES_MAX, BODY_TIMEOUT};
use super::list::OneDocument;
use super::refusal::RestError;
use super::url;
use axum::body::Body;
use axum::extract::FromRequestParts as _;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::http::header::{HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use axum::http::request::Parts;
use axum::http::{Method, Response};
use axum::response::IntoResponse as _;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use std::time::Duration;
use tokio::time::{Instant, interval_at, timeout};
use tonic::Code;

/// The interval between pings. This value and the pong timeout are the same as in LND.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PONG_TIMEOUT: Duration = Duration::from_secs(5);

/// The send timeout, after which a client that does not read is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// The size limit of a list, which must be in memory as one message.
const LIST_BYTES_MAX: usize = 8 << 20;

/// The payload of a ping. The client echoes it, so any text works.
const PING: &str = "are you there?";

const MACAROON: &str = "grpc-metadata-macaroon";

/// Returns whether the request is a WebSocket upgrade.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|wanted| wanted.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Responds to the WebSocket handshake and serves the call in a background task.
pub(super) async fn serve(rest: Rest, mut parts: Parts) -> Response<Body> {
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut parts, &()).await {
        Ok(upgrade) => upgrade.max_message_size(BODY_BYTES_MAX).max_frame_size(BODY_BYTES_MAX),
        Err(refused) => return refused.into_response(),
    };
    // A browser fails the handshake unless the server selects one of its subprotocols.
    let wanted = parts.headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(|wanted| wanted.to_str().ok());
    let wanted = wanted.and_then(|wanted| wanted.split(',').next()).unwrap_or_default().trim().to_owned();
    let upgrade = if wanted.is_empty() { upgrade } else { upgrade.protocols([wanted.clone()]) };
    if let Some((name, macaroon)) = wanted.split_once('+')
        && name.eq_ignore_ascii_case(MACAROON)
        && let Ok(macaroon) = HeaderValue::from_str(macaroon)
    {
        parts.headers.insert(HeaderName::from_static(MACAROON), macaroon);
    }
    let parameters = url::parameters(parts.uri.query().unwrap_or_default()).unwrap_or_default();
    let method = parameters.into_iter().find(|(name, _)| name == "method");
    let method = method.and_then(|(_, values)| Method::from_bytes(values.first()?.as_bytes()).ok());
    parts.method = method.unwrap_or(Method::GET);
    let tasks = rest.tasks().clone();
    upgrade.on_upgrade(move |socket| tasks.track_future(talk(rest, parts, socket)))
}

async fn talk(rest: Rest, parts: Parts, mut socket: WebSocket) {
    let body = if parts.method == Method::POST {
        match timeout(BODY_TIMEOUT, first_message(&mut socket)).await {
            Ok(Some(body)) => Body::from(body),
            Ok(None) | Err(_) => return,
        }
    } else {
        Body::empty()
    };
    let mut pings = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    let mut last_received = Instant::now();
    let response = async { in_whole_lines(rest.answer_call(parts, body).await).await };
    tokio::pin!(response);
    let mut answer: Option<Body> = None;
    loop {
        let outgoing = tokio::select! {
            // The guard prevents polling the future after it has completed.
            response = &mut response, if answer.is_none() => {
                answer = Some(response);
                continue;
            }
            line = next_line(&mut answer), if answer.is_some() => match line {
                Some(line) => Message::Text(line),
                None => break,
            },
            message = socket.recv() => match message {
                // The request is already complete, so any further message only shows that the client is alive.
                Some(Ok(_)) => {
                    last_received = Instant::now();
                    continue;
                }
                Some(Err(_)) | None => return,
            },
            _ = pings.tick() => {
                if last_received.elapsed() > PING_INTERVAL + PONG_TIMEOUT {
                    return;
                }
                Message::Ping(Bytes::from_static(PING.as_bytes()))
            }
        };
        if !matches!(timeout(SEND_TIMEOUT, socket.send(outgoing)).await, Ok(Ok(()))) {
            return;
        }
    }
    let bye = CloseFrame { code: close_code::NORMAL, reason: "".into() };
    // Ignore errors, because the client may be gone. Otherwise read until it closes, or a TCP reset could discard data
    // that it has not read yet.
    let _ = timeout(PONG_TIMEOUT, async {
        socket.send(Message::Close(Some(bye))).await?;
        while let Some(Ok(_)) = socket.recv().await {}
        Ok::<_, axum::Error>(())
    })
    .await;
}

/// Returns a body in which no line spans two frames.
async fn in_whole_lines(response: Response<Body>) -> Body {
    if response.extensions().get::<OneDocument>().is_none() {
        return response.into_body();
    }
    let whole = axum::body::to_bytes(response.into_body(), LIST_BYTES_MAX).await;
    whole.map(Body::from).unwrap_or_else(|_| {
        let why =
            format!("the page is larger than {} MiB: request it without WebSocket", LIST_BYTES_MAX >> 20);
        RestError::new(Code::ResourceExhausted, why).into_response().into_body()
    })
}

async fn first_message(socket: &mut WebSocket) -> Option<Bytes> {
    loop {
        match socket.recv().await?.ok()? {
            Message::Text(text) => return Some(text.into()),
            Message::Binary(bytes) => return Some(bytes),
            Message::Ping(_) | Message::Pong(_) => {}
            Message::Close(_) => return None,
        }
    }
}

/// Returns the next line of the response. A stream has one line per body frame, and any other response is a single
/// line.
async fn next_line(answer: &mut Option<Body>) -> Option<axum::extract::ws::Utf8Bytes> {
    loop {
        let data = answer.as_mut()?.frame().await?.ok()?.into_data();
        if let Ok(data) = data
            && let Ok(line) = std::str::from_utf8(data.trim_ascii_end())
            && !line.is_empty()
        {
            return Some(line.into());
        }
    }
}
