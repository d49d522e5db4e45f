//! Renews the replicas' certificates.

use super::super::{Page, Reader};
use super::OPERATIONS;
use super::client::Client;
use super::job::{Effort, Job};

pub const SECTION: &str = "Renew a replica's certificates";

/// `client` keeps the `api.pem` from `muxd init`.
pub async fn renew(reader: &mut Reader, client: &Client) {
    let mut job = Job::begin(reader, "renew the certificates").await;
    client.assert_served().await;
    let output = job.follow(Page::read(OPERATIONS).commands(SECTION)).await;
    assert!(output.matches("renewed").count() >= 3 && !output.contains("--clients-updated"), "{output}");
    client.assert_served().await;
    job.end(Effort::only_commands(1)).await;
}
