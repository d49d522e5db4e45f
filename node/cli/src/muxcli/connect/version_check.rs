//! `muxcli`'s side of the version handshake.

use super::{Client, Failure};
use mux_proto::lnrpc::GetStateRequest;
use mux_proto::lnrpc::state_client::StateClient;
use mux_proto::mux::v1::GetStatusRequest;
use muxd_front_node::handshake::{self, PeerVersion};
use std::time::Duration;

/// The timeout of each call. Neither needs a quorum.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Refuses an outdated replica. The check precedes the command, because such a replica would carry out a request
    /// without the fields that it does not know.
    pub(super) async fn check_version(&self) -> Result<(), Failure> {
        let limit = self.timeout_or(TIMEOUT).min(TIMEOUT);
        let mut request = tonic::Request::new(GetStateRequest {});
        request.set_timeout(limit);
        let level =
            match StateClient::new(self.channel.clone()).get_state(request).await.map_err(Failure::of_read) {
                Ok(response) => handshake::announced(response.metadata().as_ref()),
                // The command's own call fails over, or reports the outage.
                Err(Failure::Unavailable(_)) => return Ok(()),
                Err(_) => None,
            };
        let version = match level {
            Some(level) => PeerVersion::Announced(level),
            // The macaroon may not permit this call.
            None => match self.cluster().get_status(self.request_within(GetStatusRequest {}, limit)).await {
                Ok(status) if is_before_0_10(&status.get_ref().version) => PeerVersion::Older,
                _ => PeerVersion::Silent,
            },
        };
        handshake::check(&format!("the replica at {}", self.address()), version)
            .map_err(|error| Failure::Refused(format!("{error}, or use its own muxcli")))
    }
}

fn is_before_0_10(version: &str) -> bool {
    version
        .strip_prefix("0.")
        .and_then(|rest| rest.split_once('.'))
        .is_some_and(|(minor, _)| minor.len() == 1)
}
