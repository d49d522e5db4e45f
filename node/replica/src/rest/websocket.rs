//! Calls over WebSocket, as LND offers them to browsers: each line of the answer is a message.
//!
//! The method that the path needs is the query parameter `method`, if it is not GET; then the first message is the request's
//! body. The macaroon is the header that REST has or, since a browser sends no headers of its own, the "protocol"
//! `Grpc-Metadata-Macaroon+<hex>`.

use super::Rest;
use super::call::{BODY_BYTES_MAX, BODY_PATIENCE};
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

/// Between questions whether the client is there, and how long it may think: LND's.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PONG_PATIENCE: Duration = Duration::from_secs(5);

/// Who does not read gets this long.
const SEND_PATIENCE: Duration = Duration::from_secs(30);

/// What is asked. Any text does, and comes back.
const PING: &str = "are you there?";

const MACAROON: &str = "grpc-metadata-macaroon";

/// Whether a request wants to become a WebSocket.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|wanted| wanted.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Answers the handshake; the rest goes on by itself.
pub(super) async fn serve(rest: Rest, mut parts: Parts) -> Response<Body> {
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut parts, &()).await {
        Ok(upgrade) => upgrade.max_message_size(BODY_BYTES_MAX).max_frame_size(BODY_BYTES_MAX),
        Err(refused) => return refused.into_response(),
    };
    // A browser gives up unless one of its protocols comes back.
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
        match timeout(BODY_PATIENCE, first_message(&mut socket)).await {
            Ok(Some(body)) => Body::from(body),
            Ok(None) | Err(_) => return,
        }
    } else {
        Body::empty()
    };
    let mut pings = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    let mut heard = Instant::now();
    let response = rest.answer_call(parts, body);
    tokio::pin!(response);
    let mut answer: Option<Body> = None;
    loop {
        let said = tokio::select! {
            // It is asked for once.
            response = &mut response, if answer.is_none() => {
                answer = Some(response.into_body());
                continue;
            }
            line = next_line(&mut answer), if answer.is_some() => match line {
                Some(line) => Message::Text(line),
                None => break,
            },
            message = socket.recv() => match message {
                // It has said what it had to say: whatever it is, it is there.
                Some(Ok(_)) => {
                    heard = Instant::now();
                    continue;
                }
                Some(Err(_)) | None => return,
            },
            _ = pings.tick() => {
                if heard.elapsed() > PING_INTERVAL + PONG_PATIENCE {
                    return;
                }
                Message::Ping(Bytes::from_static(PING.as_bytes()))
            }
        };
        if !matches!(timeout(SEND_PATIENCE, socket.send(said)).await, Ok(Ok(()))) {
            return;
        }
    }
    let bye = CloseFrame { code: close_code::NORMAL, reason: "".into() };
    // It may be gone. If it is not, what it still says has to be read, or it might lose what it was sent.
    let _ = timeout(PONG_PATIENCE, async {
        socket.send(Message::Close(Some(bye))).await?;
        while let Some(Ok(_)) = socket.recv().await {}
        Ok::<_, axum::Error>(())
    })
    .await;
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

/// A stream has one in each of its frames, everything else is one.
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
