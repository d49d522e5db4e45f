//! The calls from a replica or a restore to a proxy's receipt journal.

use super::{ANSWER_BYTES_MAX, LndClient, LndError};
use mux_proto::mux::proxy::v1::journal_service_client::JournalServiceClient;
use mux_proto::mux::proxy::v1::{
    JournalStatus, ReadJournalRequest, ReadJournalResponse, UpdateJournalRequest,
};
use std::time::Duration;
use tonic::{Code, Response, Status, Streaming};

/// The timeout for each message of a journal.
const READ_DEADLINE: Duration = Duration::from_secs(60);

impl LndClient {
    /// Writes to the journal and returns its status, or `None` if the endpoint has no journal.
    pub async fn update_journal(
        &self,
        request: UpdateJournalRequest,
    ) -> Result<Option<JournalStatus>, LndError> {
        if !self.is_shared() {
            return Ok(None);
        }
        let mut client = JournalServiceClient::new(self.authorized());
        let call = async {
            match client.update_journal(request).await {
                Err(status) if is_unknown_method(&status) => Ok(Response::new(None)),
                answer => answer.map(|response| response.map(Some)),
            }
        };
        self.once("UpdateJournal", Box::pin(call)).await
    }

    /// Starts reading the journal's records from a log time on.
    pub async fn read_journal(&self, since_ms: u64) -> Result<JournalReader, LndError> {
        let mut client =
            JournalServiceClient::new(self.authorized()).max_decoding_message_size(ANSWER_BYTES_MAX);
        let stream =
            self.subscribe("ReadJournal", client.read_journal(ReadJournalRequest { since_ms })).await?;
        Ok(JournalReader { client: self.clone(), stream })
    }
}

/// A proxy before 0.8.0 passes the call on to its node. litd has its own errors for a method that it does not know.
fn is_unknown_method(status: &Status) -> bool {
    let errors_of_litd = ["unknown request", "UpdateJournal: unknown permissions required for method"];
    status.code() == Code::Unimplemented
        || errors_of_litd.iter().any(|error| status.message().ends_with(error))
}

/// A running `ReadJournal` call.
pub struct JournalReader {
    client: LndClient,
    stream: Streaming<ReadJournalResponse>,
}

impl JournalReader {
    /// Returns the next records. The last message has the journal's status.
    pub async fn message(&mut self) -> Result<ReadJournalResponse, LndError> {
        let next = async {
            let message = self.stream.message().await?;
            message
                .map(Response::new)
                .ok_or_else(|| Status::unavailable("the journal ended without its status"))
        };
        self.client.within("ReadJournal", READ_DEADLINE, next).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_method_means_that_there_is_no_journal() {
        assert!(is_unknown_method(&Status::unimplemented("unknown service")));
        assert!(is_unknown_method(&Status::unknown("unknown request")));
        assert!(!is_unknown_method(&Status::unknown("wallet locked")));
    }
}
