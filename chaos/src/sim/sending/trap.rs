use crate::sim::host::HostId;
use mux_raft::network::PeerChannel;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tonic::body::Body;
use tower::{ServiceExt as _, service_fn};

const SEND_PAYMENT: &str = "/routerrpc.Router/SendPaymentV2";

/// The time for which the trap holds a request. It is longer than any tick, so the driver acts before the request leaves.
const HOLD: Duration = Duration::from_millis(25);

/// Holds back the next `SendPaymentV2` request of any replica, so that the driver can pause or kill that replica.
#[derive(Clone, Debug, Default)]
pub struct SendRequestHold {
    state: Arc<Mutex<SendHoldState>>,
    requests: Arc<AtomicUsize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SendHoldState {
    #[default]
    Idle,
    Armed,
    Caught(HostId),
}

impl SendRequestHold {
    /// Arms or disarms the trap.
    pub fn set_armed(&self, is_armed: bool) {
        *self.state.lock() = if is_armed { SendHoldState::Armed } else { SendHoldState::Idle };
    }

    /// Returns the host that is about to send a request, if the trap has caught one since the last call.
    #[must_use]
    pub fn take_caught(&self) -> Option<HostId> {
        let SendHoldState::Caught(host) = *self.state.lock() else { return None };
        self.set_armed(false);
        Some(host)
    }

    /// Returns the number of `SendPaymentV2` calls that the replicas have made.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }

    /// Installs the trap on a host's connection to LND.
    #[must_use]
    pub fn install(&self, host: HostId, channel: PeerChannel) -> PeerChannel {
        let trap = self.clone();
        PeerChannel::new(service_fn(move |request: http::Request<Body>| {
            let is_caught = request.uri().path() == SEND_PAYMENT && trap.catch(host);
            let channel = channel.clone();
            async move {
                if is_caught {
                    tokio::time::sleep(HOLD).await;
                }
                channel.oneshot(request).await
            }
        }))
    }

    fn catch(&self, host: HostId) -> bool {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let mut state = self.state.lock();
        let is_armed = *state == SendHoldState::Armed;
        if is_armed {
            *state = SendHoldState::Caught(host);
        }
        is_armed
    }
}
