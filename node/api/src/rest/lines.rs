//! Writes streaming responses, with one line of JSON per message.

use super::Rest;
use super::call::ResponseStream;
use super::json::HtmlEscaping;
use super::refusal::{RestError, json};
use axum::body::Body;
use axum::http::{HeaderMap, Response};
use futures::stream;
use prost_reflect::DynamicMessage;
use std::time::Duration;
use tokio::time::timeout;

/// The time to wait for the first message before sending the response headers. An error within this time sets the HTTP
/// status.
const FIRST_MESSAGE: Duration = Duration::from_secs(1);

enum StreamState {
    /// The next message has yet to be received.
    Message(ResponseStream),
    /// The next message has already been received.
    Known(Box<DynamicMessage>, ResponseStream),
    Nothing,
}

impl Rest {
    /// Builds the HTTP response for a server-streaming call.
    pub(super) async fn lines(
        &self,
        answers: Result<(HeaderMap, ResponseStream), RestError>,
    ) -> Response<Body> {
        let (headers, mut answers) = match answers {
            Ok(answers) => answers,
            Err(refusal) => return refused(&refusal),
        };
        let next = match timeout(FIRST_MESSAGE, answers.message()).await {
            Ok(Ok(Some(first))) => StreamState::Known(Box::new(first), answers),
            Ok(Ok(None)) => StreamState::Nothing,
            Ok(Err(status)) => return refused(&status.into()),
            Err(_) => StreamState::Message(answers),
        };
        let rest = self.clone();
        let lines = stream::unfold(next, move |next| {
            let rest = rest.clone();
            async move {
                let (line, next) = match next {
                    StreamState::Nothing => return None,
                    StreamState::Known(message, answers) => {
                        (rest.line(&message), StreamState::Message(answers))
                    }
                    StreamState::Message(mut answers) => match answers.message().await {
                        Ok(None) => return None,
                        Ok(Some(message)) => (rest.line(&message), StreamState::Message(answers)),
                        Err(status) => (RestError::from(status).line(), StreamState::Nothing),
                    },
                };
                Some((Ok::<_, !>(line), next))
            }
        });
        let mut response = json(Body::from_stream(lines));
        response.headers_mut().extend(super::shown(&headers));
        response
    }

    fn line(&self, message: &DynamicMessage) -> String {
        let mut line = "{\"result\":".to_owned();
        super::MESSAGES.write(message, HtmlEscaping::Escaped, &mut line);
        line.push_str("}\n");
        line
    }
}

fn refused(refusal: &RestError) -> Response<Body> {
    let mut response = json(refusal.line().into());
    *response.status_mut() = refusal.http;
    response
}
