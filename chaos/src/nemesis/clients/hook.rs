//! Registers a webhook and chooses the faults that its receiver applies to deliveries.

use super::roster::ReplicaList;
use crate::receiver::{DeliveryFault, Receiver};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::time::Duration;

/// Percentages of deliveries that the receiver rejects (`BUSY`) and delays (`SLOW`).
const BUSY: u32 = 5;
const SLOW: u32 = 3;

/// Maximum number of rejections per event. The cluster's retry delay triples with each one.
const BUSY_MAX: u32 = 2;

const SLOW_MAX_MS: u64 = 1_500;

/// Delay before registration is retried. Webhooks may be unavailable while a replica runs an old version.
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub(crate) struct RegisteredWebhook {
    pub(crate) id: u64,
    /// The webhook receives every event after this sequence number.
    pub(crate) after: u64,
}

/// Registers a webhook, retrying at random replicas until it succeeds.
pub(crate) async fn register(
    roster: &ReplicaList,
    receiver: &Receiver,
    mut rng: StdRng,
) -> RegisteredWebhook {
    let mut attempt = 0_u64;
    loop {
        attempt += 1;
        // Use a new path per attempt, because a call without a response may still have created a webhook with an
        // unknown secret.
        let path = format!("/{attempt}");
        if let Ok(added) = roster.any(&mut rng).add_webhook(&receiver.url(&path)).await
            && let Some(webhook) = added.webhook
            && receiver.expect(&path, &added.secret).is_ok()
        {
            return RegisteredWebhook { id: webhook.id, after: webhook.delivered_sequence };
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Chooses whether the receiver rejects, delays or accepts a delivery. `before` counts the event's earlier attempts.
pub(crate) fn delivery_fault(seed: u64, sequence: u64, before: u32) -> DeliveryFault {
    let mut rng = StdRng::seed_from_u64(seed ^ (sequence << 8) ^ u64::from(before));
    match rng.random_range(0..100) {
        chance if chance < BUSY && before < BUSY_MAX => DeliveryFault::Busy,
        chance if (BUSY..BUSY + SLOW).contains(&chance) => {
            DeliveryFault::Slow(Duration::from_millis(rng.random_range(0..SLOW_MAX_MS)))
        }
        _ => DeliveryFault::None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_faults_follow_the_seed_and_rejections_are_limited() {
        let all =
            |seed, before| (1..1_000).map(|event| delivery_fault(seed, event, before)).collect::<Vec<_>>();
        assert_eq!(all(7, 0), all(7, 0));
        assert_ne!(all(7, 0), all(8, 0));
        assert!(all(7, 0).contains(&DeliveryFault::Busy) && !all(7, BUSY_MAX).contains(&DeliveryFault::Busy));
    }
}
