//! Writes a large list piece by piece, as the client reads it.

use super::call::ResponseStream;
use super::json::HtmlEscaping;
use super::refusal::json;
use super::{MESSAGES, Rest};
use axum::body::Body;
use axum::http::Response;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use muxd_common::task;
use prost_reflect::DynamicMessage;
use tonic::Status;

/// Marks a response whose body frames together are one JSON document.
#[derive(Clone, Copy)]
pub(super) struct OneDocument;

/// Inserts the records of `pieces` into a JSON object whose first field is the empty list.
pub(super) async fn respond(
    rest: &Rest,
    mut start: String,
    pieces: ResponseStream,
) -> Result<Response<Body>, Status> {
    let end = start.split_off(start.find(']').unwrap_or(start.len()));
    let mut records = Box::pin(converted(rest.clone(), pieces).peekable());
    // The first record has no comma.
    start.push_str(records.try_next().await?.unwrap_or_default().trim_start_matches(','));
    // A short list is sent with its length.
    if records.as_mut().peek().await.is_none() {
        return Ok(json((start + &end).into()));
    }
    let mut response =
        json(Body::from_stream(stream::iter([Ok(start)]).chain(records).chain(stream::iter([Ok(end)]))));
    response.extensions_mut().insert(OneDocument);
    Ok(response)
}

/// Returns the JSON of each piece. A task converts it, because a body that holds the turn may not be polled again.
fn converted(rest: Rest, pieces: ResponseStream) -> BoxStream<'static, Result<String, Status>> {
    let next = |(rest, mut pieces): (Rest, ResponseStream)| {
        let converting = task::spawn(async move {
            let turn = rest.shared.list_turn.lock().await;
            let text = pieces.message().await?.as_ref().map(records_of);
            tokio::task::yield_now().await;
            drop(turn);
            Ok(text.map(|text| (text, (rest, pieces))))
        });
        async { converting.await.map_err(|error| Status::internal(error.to_string()))? }
    };
    stream::try_unfold((rest, pieces), next).boxed()
}

/// Writes a piece's records, each after a comma.
fn records_of(piece: &DynamicMessage) -> String {
    let mut text = String::new();
    let records = piece.fields().filter_map(|(_, value)| value.as_list()).flatten();
    for record in records.filter_map(|record| record.as_message()) {
        text.push(',');
        MESSAGES.write(record, HtmlEscaping::Plain, &mut text);
    }
    text
}
