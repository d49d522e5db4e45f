//! Adds a webhook to a private network.

use super::super::{Page, Reader};
use super::REPLICAS;
use super::job::{Effort, Job};
use crate::network::wait_until;
use mux_testbed::receiver::{DeliveryFault, Receiver};
use std::future::ready;

/// The port of the manual's receiver.
const PORT: u16 = 8_000;

/// Returns the receiver, which the later jobs need too.
pub async fn add_private(reader: &mut Reader) -> Receiver {
    let receiver =
        Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
    let outside: u16 = receiver.url("").rsplit(':').next().unwrap().parse().unwrap();
    // Any replica can be the leader.
    for (machine, _) in REPLICAS {
        reader.machines.forward(machine, PORT, outside).await;
    }
    let mut job = Job::begin(reader, "add a webhook to a private network").await;
    let output = job.follow(Page::read("webhooks.md").block("Try it", 0)).await;
    use_secret(&receiver, &output);
    assert_delivered(job.reader, &receiver).await;
    job.end(Effort::only_commands(2)).await;
    receiver
}

/// Makes the receiver accept only the secret in a command's output.
pub fn use_secret(receiver: &Receiver, output: &str) {
    let secret = output.split_whitespace().find(|word| word.starts_with("whsec_"));
    receiver.expect("/", secret.unwrap_or(output)).unwrap();
}

/// Asserts that the receiver learns of a new payment.
pub async fn assert_delivered(reader: &mut Reader, receiver: &Receiver) {
    let invoice = reader.receive_through("alice").await;
    let hash = invoice["hash"].as_str().unwrap();
    let is_told =
        || receiver.notes().told.iter().any(|one| one.payment_hash == hash && one.state == "SETTLED");
    wait_until("the webhook reports the payment", || ready(is_told().then_some(()))).await;
}
