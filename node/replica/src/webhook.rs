//! Webhooks: the leader tells applications over HTTP what becomes of invoices.
//!
//! Every state change goes to every webhook at least once, and those of one invoice in order. Webhooks are in the log, with how
//! far each has got, so that the next leader goes on where the last one was.
//!
//! * [`Deliveries`]: what is sent next, what is done, when a failure is tried again. Pure: time and chance are arguments.
//! * [`Message`], [`SigningKey`]: what a receiver gets, and how he knows that it is from this cluster.
//! * [`Allowed`], [`Target`]: where a webhook may go. By default to public addresses over TLS: whoever may register webhooks should
//!   not reach what this machine reaches.
//! * [`Sender`]: one attempt. [`run`]: the leader's task.

mod allowed;
mod courier;
mod deliveries;
mod key;
mod message;
mod sender;
mod target;

pub use crate::ip_network::{Network, NoNetwork};
pub use allowed::Allowed;
pub(crate) use courier::{Courier, run};
pub use deliveries::{Deliveries, Failure, GivenUp, Progress, Rules};
pub use key::SigningKey;
pub use message::{Change, Message};
pub use sender::{ByteStream, Idle, NoAddress, Outside, Sender, SystemNetwork};
pub use target::{NoTarget, Target};

use std::sync::Arc;

/// What a replica needs to deliver. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// Makes the attempts.
    pub sender: Arc<Sender>,
    /// When they are made.
    pub rules: Rules,
}
