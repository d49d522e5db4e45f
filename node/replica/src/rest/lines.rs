//! Streams: a line of JSON for each message.

use super::Rest;
use super::call::Answers;
use super::json::Markup;
use super::refusal::{Refusal, json};
use axum::body::Body;
use axum::http::{HeaderMap, Response};
use futures::stream;
use prost_reflect::DynamicMessage;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::timeout;

/// Who subscribes learns after this time that he has. Until then an error has its own HTTP status.
const FIRST_MESSAGE: Duration = Duration::from_secs(1);

/// What comes next in a stream.
enum Next {
    /// Nobody knows.
    Message(Answers),
    /// This has come already.
    Known(Box<DynamicMessage>, Answers),
    Nothing,
}

impl Rest {
    /// A stream's answer.
    pub(super) async fn lines(&self, answers: Result<(HeaderMap, Answers), Refusal>) -> Response<Body> {
        let (headers, mut answers) = match answers {
            Ok(answers) => answers,
            Err(refusal) => return refused(&refusal),
        };
        let next = match timeout(FIRST_MESSAGE, answers.message()).await {
            Ok(Ok(Some(first))) => Next::Known(Box::new(first), answers),
            Ok(Ok(None)) => Next::Nothing,
            Ok(Err(status)) => return refused(&status.into()),
            Err(_) => Next::Message(answers),
        };
        let rest = self.clone();
        let lines = stream::unfold(next, move |next| {
            let rest = rest.clone();
            async move {
                let (line, next) = match next {
                    Next::Nothing => return None,
                    Next::Known(message, answers) => (rest.line(&message), Next::Message(answers)),
                    Next::Message(mut answers) => match answers.message().await {
                        Ok(None) => return None,
                        Ok(Some(message)) => (rest.line(&message), Next::Message(answers)),
                        Err(status) => (Refusal::from(status).line(), Next::Nothing),
                    },
                };
                Some((Ok::<_, Infallible>(line), next))
            }
        });
        let mut response = json(Body::from_stream(lines));
        response.headers_mut().extend(super::shown(&headers));
        response
    }

    fn line(&self, message: &DynamicMessage) -> String {
        let mut line = "{\"result\":".to_owned();
        self.shared.messages.write(message, Markup::Escaped, &mut line);
        line.push_str("}\n");
        line
    }
}

fn refused(refusal: &Refusal) -> Response<Body> {
    let mut response = json(refusal.line().into());
    *response.status_mut() = refusal.http;
    response
}
