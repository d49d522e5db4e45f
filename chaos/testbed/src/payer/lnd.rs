//! Connects the payer to a simulated LND through its control API.
//!
//! One task subscribes to the node's HTLC outcomes and passes each to the task that waits for it. After a reconnect it
//! resumes by sequence number, so no outcome is missed.

use super::{
    BlockHeight, FrontPeer, HtlcKey, HtlcOutcome, IDEMPOTENCY_KEY, NewHtlc, PeerError,
    outcomes::OutcomeRegistry,
};
use crate::call_error::CallError;
use async_trait::async_trait;
use mux_proto::lndsim::v1::{
    AddHtlcRequest, GetStateRequest, SubscribeOutcomesRequest, control_client::ControlClient,
};
use mux_raft::{
    network::{ChannelError, PeerChannel},
    types::NodePubkey,
};
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Status, transport::Channel};
use tower::ServiceExt as _;

/// Timeout for control calls. They are local and return immediately, so this only guards against a hang.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long the payer waits for a node that stopped responding while it added an HTLC.
const REESTABLISH_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum gRPC message size in bytes. Ledgers of long runs exceed tonic's default of 4 MiB.
pub const MESSAGE_LEN_MAX: usize = 256 << 20;

/// The payer's connection to a simulated LND; see the [module](self).
pub struct LndPeer {
    node: NodePubkey,
    control: ControlClient<PeerChannel>,
    ends: OutcomeRegistry,
    _follower: Option<AbortOnDropHandle<()>>,
}

impl LndPeer {
    /// Connects to a control port and subscribes to the node's outcomes.
    ///
    /// # Errors
    /// [`PeerError`] if the node is unreachable or returns no valid public key.
    pub async fn connect(control_address: &str) -> Result<Self, PeerError> {
        Ok(Self::silent(control_address).await?.following())
    }

    /// Subscribes to the node's outcomes over an existing connection to its control API.
    ///
    /// # Errors
    /// [`PeerError`] if the node returns no valid public key.
    pub async fn over(controls: PeerChannel) -> Result<Self, PeerError> {
        Ok(Self::identify(control_client(controls)).await?.following())
    }

    /// Connects without subscribing to outcomes, for load tests. Waiting for an HTLC's outcome then never completes.
    ///
    /// # Errors
    /// [`PeerError`] if the node is unreachable or returns no valid public key.
    pub async fn silent(control_address: &str) -> Result<Self, PeerError> {
        Self::identify(connect_control(control_address).await?).await
    }

    async fn identify(control: ControlClient<PeerChannel>) -> Result<Self, PeerError> {
        let state = control
            .clone()
            .get_state(GetStateRequest {})
            .await
            .map_err(|status| PeerError::Unavailable(status.message().into()))?
            .into_inner();
        let node = state.identity_pubkey.parse().map_err(|error| {
            PeerError::Refused(format!("the simulated LND returned an invalid public key: {error}"))
        })?;
        Ok(Self { node, control, ends: OutcomeRegistry::default(), _follower: None })
    }

    fn following(self) -> Self {
        let follower = tokio::spawn(follow(self.control.clone(), self.ends.clone()));
        Self { _follower: Some(AbortOnDropHandle::new(follower)), ..self }
    }

    /// Returns a client for the node's control API.
    #[must_use]
    pub fn control(&self) -> ControlClient<PeerChannel> {
        self.control.clone()
    }
}

/// Connects to a simulated LND's control port.
///
/// # Errors
/// [`PeerError::Unavailable`] if the connection fails.
pub async fn connect_control(address: &str) -> Result<ControlClient<PeerChannel>, PeerError> {
    let channel = Channel::from_shared(format!("http://{address}"))
        .map_err(|error| PeerError::Refused(error.to_string()))?
        .connect_timeout(CALL_TIMEOUT)
        .connect()
        .await
        .map_err(|error| PeerError::Unavailable(error.to_string()))?;
    Ok(control_client(PeerChannel::new(channel.map_err(ChannelError::new))))
}

fn control_client(channel: PeerChannel) -> ControlClient<PeerChannel> {
    ControlClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX)
}

#[async_trait]
impl FrontPeer for LndPeer {
    fn node(&self) -> NodePubkey {
        self.node
    }

    async fn height(&self) -> Result<BlockHeight, PeerError> {
        let state = deadline(self.control.clone().get_state(GetStateRequest {})).await?;
        Ok(state.chain.unwrap_or_default().tip_height)
    }

    /// A node that is killed during the call may already have stored the HTLC. The payer then repeats the call until
    /// the node responds, just as a real peer learns the channel's state from `channel_reestablish`.
    async fn add_htlc(&self, htlc: NewHtlc) -> Result<HtlcKey, PeerError> {
        let (message, id) = (AddHtlcRequest::from(htlc), rand::random::<u64>());
        let add = async {
            let mut may_be_added = false;
            loop {
                let mut request = Request::new(message.clone());
                request.metadata_mut().insert(IDEMPOTENCY_KEY, id.into());
                let status = match self.control.clone().add_htlc(request).await {
                    Ok(added) => return Ok(added.into_inner()),
                    Err(status) => status,
                };
                let error = CallError::from(status.clone());
                may_be_added |= !error.never_sent();
                if error.said().is_some() || !may_be_added {
                    return Err(peer_error(&status));
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let added = tokio::time::timeout(REESTABLISH_TIMEOUT, add)
            .await
            .map_err(|_| PeerError::Unavailable("the node did not say whether it added the HTLC".into()))??;
        Ok(HtlcKey { chan_id: added.chan_id, htlc_id: added.htlc_id })
    }

    async fn outcome(&self, key: HtlcKey) -> HtlcOutcome {
        self.ends.of(key).await
    }
}

async fn deadline<T>(call: impl Future<Output = Result<tonic::Response<T>, Status>>) -> Result<T, PeerError> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Err(_) => Err(PeerError::Unavailable("the call to the control port timed out".into())),
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(peer_error(&status)),
    }
}

fn peer_error(status: &Status) -> PeerError {
    match status.code() {
        Code::InvalidArgument => PeerError::Refused(status.message().into()),
        _ => PeerError::Unavailable(status.message().into()),
    }
}

/// Passes all of the node's HTLC outcomes to `ends`, and resubscribes whenever the stream breaks.
async fn follow(mut control: ControlClient<PeerChannel>, ends: OutcomeRegistry) {
    let mut next = 1;
    loop {
        if let Ok(response) = control.subscribe_outcomes(SubscribeOutcomesRequest { from_seq: next }).await {
            let mut outcomes = response.into_inner();
            while let Ok(Some(outcome)) = outcomes.message().await {
                if outcome.seq < next {
                    continue;
                }
                next = outcome.seq + 1;
                ends.deliver(outcome);
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
