//! Webhooks: the leader notifies applications of invoice state changes and outgoing payments over HTTP.
//!
//! Every state change is delivered to every webhook at least once, and the changes of one invoice arrive in order. The
//! Raft log stores each webhook with its delivery cursor, so that a new leader continues where the previous one stopped.
//!
//! * [`Deliveries`]: the delivery and retry schedule. It performs no I/O; time and randomness are arguments.
//! * [`Message`], [`SigningKey`]: the payload, and the signature that proves that it comes from this cluster.
//! * [`AllowedNetworks`], [`Target`]: the permitted destinations. By default, these are public addresses over TLS, so that a
//!   client that may register webhooks cannot reach the replica's internal network.
//! * [`Sender`]: makes one delivery attempt.
//! * `feed`: reads the events that a webhook receives. An application's webhook gets only that application's.
//! * [`run`]: the dispatcher task on the leader.

mod allowed;
mod concurrency;
mod deliveries;
mod dispatcher;
mod egress;
mod failures;
mod feed;
mod key;
mod message;
mod outage;
mod sender;
mod target;

pub use crate::http_client::ByteStream;
pub use crate::ip_network::{IpRangeParseError, Network};
pub use allowed::AllowedNetworks;
pub use allowed::is_refused_destination;
pub use deliveries::{
    DeadLetteredEvent, Deliveries, DeliveryPolicy, Failure, Progress, Schedule, ScheduledChange,
};
pub use dispatcher::{Dispatcher, run};
pub use failures::LatestFailures;
pub use feed::FeedReader;
pub use key::SigningKey;
pub use message::{Change, EVENT_TYPES, Message};
pub use sender::{ConnectionPool, ResolveError, Sender, SystemNetwork, WebhookNetwork};
pub use target::{Target, WebhookUrlError};

use crate::definition::LocalDefinition;
use std::sync::Arc;

/// A replica's webhook configuration. Clones share the sender.
#[derive(Clone, Debug, Default)]
pub struct WebhookConfig {
    /// The HTTP client for deliveries.
    pub sender: Arc<Sender>,
    /// The retry policy and concurrency limits.
    pub rules: DeliveryPolicy,
}

impl WebhookConfig {
    /// Adds these settings to what the configuration defines.
    #[must_use]
    pub fn add_to(&self, local: LocalDefinition) -> LocalDefinition {
        local.with_webhooks(&self.sender.allowed.0, self.rules.give_up_after, &self.sender.authorities)
    }
}
