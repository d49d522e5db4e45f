//! The calls from a replica or a restore to a proxy's receipt journal, fence and copy of the Raft log.

use super::{ANSWER_BYTES_MAX, LndClient, LndError};
use crate::error::is_unknown_method;
use mux_proto::mux::proxy::v1::decision_service_client::DecisionServiceClient;
use mux_proto::mux::proxy::v1::journal_service_client::JournalServiceClient;
use mux_proto::mux::proxy::v1::recovery_service_client::RecoveryServiceClient;
use mux_proto::mux::proxy::v1::{
    AppendLogRequest, AwaitLogRequest, CheckFenceRequest, FenceStatus, HandOverRequest, HandOverResponse,
    JournalStatus, ReadJournalRequest, ReadJournalResponse, UpdateJournalRequest,
};
use std::time::Duration;
use tonic::{Response, Status, Streaming};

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
        self.once("UpdateJournal", Box::pin(if_served(client.update_journal(request)))).await
    }

    /// Gives a proxy decided settles. Returns `None` if the endpoint keeps none.
    pub async fn hand_over(&self, request: HandOverRequest) -> Result<Option<HandOverResponse>, LndError> {
        let mut client = DecisionServiceClient::new(self.authorized());
        self.once("HandOver", Box::pin(if_served(client.hand_over(request)))).await
    }

    /// Starts reading the journal's records from a log time on.
    pub async fn read_journal(&self, since_ms: u64) -> Result<JournalReader, LndError> {
        let mut client =
            JournalServiceClient::new(self.authorized()).max_decoding_message_size(ANSWER_BYTES_MAX);
        let stream =
            self.subscribe("ReadJournal", client.read_journal(ReadJournalRequest { since_ms })).await?;
        Ok(JournalReader { client: self.clone(), stream })
    }

    /// Returns the fence's verdict on this client's generation, or `None` if the endpoint has no fence.
    pub async fn check_fence(&self, request: CheckFenceRequest) -> Result<Option<FenceStatus>, LndError> {
        if !self.is_shared() {
            return Ok(None);
        }
        let mut client = RecoveryServiceClient::new(self.authorized());
        self.once("CheckFence", Box::pin(if_served(client.check_fence(request)))).await
    }

    /// Appends to the copy of the Raft log, and returns its status.
    pub async fn append_log(&self, request: AppendLogRequest) -> Result<JournalStatus, LndError> {
        self.once("AppendLog", Box::pin(RecoveryServiceClient::new(self.authorized()).append_log(request)))
            .await
    }

    /// Waits briefly for the copy of the Raft log, and returns whether it has an entry. If not, the proxy records a gap.
    pub async fn await_log(&self, index: u64) -> Result<bool, LndError> {
        self.call_await_log(AwaitLogRequest { index, keeps_waiting: false }).await
    }

    /// Like [`Self::await_log`] without the gap, for a caller that does not go ahead until some copy has the entry.
    pub async fn has_log_entry(&self, index: u64) -> Result<bool, LndError> {
        self.call_await_log(AwaitLogRequest { index, keeps_waiting: true }).await
    }

    async fn call_await_log(&self, request: AwaitLogRequest) -> Result<bool, LndError> {
        let mut client = RecoveryServiceClient::new(self.authorized());
        Ok(self.once("AwaitLog", Box::pin(client.await_log(request))).await?.is_stored)
    }

    /// Starts reading the copy of the Raft log from a log time on.
    pub async fn read_log(&self, since_ms: u64) -> Result<JournalReader, LndError> {
        let mut client =
            RecoveryServiceClient::new(self.authorized()).max_decoding_message_size(ANSWER_BYTES_MAX);
        let stream = self.subscribe("ReadLog", client.read_log(ReadJournalRequest { since_ms })).await?;
        Ok(JournalReader { client: self.clone(), stream })
    }
}

/// Responds with `None` if the endpoint does not run the call's service.
async fn if_served<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<Response<Option<T>>, Status> {
    match call.await {
        Err(status) if is_unknown_method(&status) => Ok(Response::new(None)),
        answer => answer.map(|response| response.map(Some)),
    }
}

/// A running `ReadJournal` or `ReadLog` call.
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
