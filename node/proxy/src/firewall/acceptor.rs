//! Answers LND's `ChannelAcceptor` stream while the channel acceptance policy is on.

use super::{Component, SharedFirewallState};
use crate::slot::PERMISSION_RETRY;
use metrics::counter;
use mux_machine::types::NodePubkey;
use mux_proto::lnrpc::{ChannelAcceptRequest, ChannelAcceptResponse};
use muxd_front_node::{LndClient, LndError, Refusal};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;

/// The pause before the stream is opened again. LND accepts all channels in the meantime.
const RETRY: Duration = Duration::from_millis(100);

/// LND confirms nothing, so a stream that it has not refused within this time counts as open.
const REFUSED_WITHIN: Duration = Duration::from_secs(2);

const LACKS_PERMISSION: &str = "the channel acceptance policy has no effect, because the proxy's macaroon does not permit \
     it: run `muxd setup` again, or add uri:/lnrpc.Lightning/ChannelAcceptor to lnd.macaroon";

pub(super) async fn run(shared: &SharedFirewallState) {
    for result in ["accepted", "rejected"] {
        counter!("mux_firewall_channels_total", "result" => result).increment(0);
    }
    let mut is_on = shared.has_channel_policy.subscribe();
    while is_on.wait_for(|is_on| *is_on).await.is_ok() {
        tokio::select! {
            () = keep_open(shared) => {}
            _ = is_on.wait_for(|is_on| !*is_on) => shared.report(Component::ChannelAcceptor, None),
        }
    }
}

async fn keep_open(shared: &SharedFirewallState) {
    loop {
        if let Ok(lnd) = shared.slot.lnd() {
            let confirm = async {
                sleep(REFUSED_WITHIN).await;
                shared.report(Component::ChannelAcceptor, None);
                std::future::pending().await
            };
            let ended = tokio::select! { ended = answer(shared, &lnd) => ended, never = confirm => never };
            if let Err(error) = ended {
                let is_refused = matches!(error, LndError::Refused(Refusal::Macaroon { .. }));
                let warning = match is_refused {
                    true => LACKS_PERMISSION.to_owned(),
                    false => format!(
                        "the channel acceptance policy has no effect until LND accepts its stream: {error}"
                    ),
                };
                shared.report(Component::ChannelAcceptor, Some(warning));
                sleep(if is_refused { PERMISSION_RETRY } else { REFUSED_WITHIN }).await;
            }
        }
        sleep(RETRY).await;
    }
}

/// Answers requests until the stream ends. Returns an error only if LND did not accept the stream.
async fn answer(shared: &SharedFirewallState, lnd: &LndClient) -> Result<(), LndError> {
    let (answers, unsent) = mpsc::channel(1);
    let mut requests = lnd.accept_channels(ReceiverStream::new(unsent)).await?;
    while let Ok(Some(request)) = requests.message().await {
        let Some(response) = decide(shared, request).await else { break };
        // If the stream has ended, the next read reports that.
        let _ = answers.send(response).await;
    }
    Ok(())
}

async fn decide(
    shared: &SharedFirewallState,
    request: ChannelAcceptRequest,
) -> Option<ChannelAcceptResponse> {
    let (peer, size_sat) = (NodePubkey::try_from(&*request.node_pubkey).ok()?, request.funding_amt);
    let check = shared.slot.with_firewall(move |firewall, now| {
        firewall.check_channel(now, peer, size_sat).map(|()| firewall.rules().channel_min_htlc_msat)
    });
    let verdict = check.await.ok()?;
    counter!("mux_firewall_channels_total", "result" => if verdict.is_ok() { "accepted" } else { "rejected" }).increment(1);
    let response = ChannelAcceptResponse { pending_chan_id: request.pending_chan_id, ..Default::default() };
    Some(match verdict {
        Ok(min_htlc_in) => ChannelAcceptResponse { accept: true, min_htlc_in, ..response },
        Err(refusal) => {
            tracing::info!(remote_pubkey = %peer, size_sat, refusal = refusal.full_reason(), "refused a channel");
            ChannelAcceptResponse { error: refusal.to_string(), ..response }
        }
    })
}
