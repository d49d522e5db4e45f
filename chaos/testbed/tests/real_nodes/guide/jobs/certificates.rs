//! Renews the replicas' certificates.

use super::super::{FIRST, Page, Reader};
use super::client::Client;
use super::job::{Effort, Job};
use super::{API_ADDRESSES, OPERATIONS};
use std::collections::BTreeSet;

pub const SECTION: &str = "Renew a replica's certificates";

/// `client` keeps the `api.pem` from `muxd init`.
pub async fn renew(reader: &mut Reader, client: &Client) {
    let mut job = Job::begin(reader, "renew the certificates").await;
    client.assert_served().await;
    let output = job.follow(Page::read(OPERATIONS).commands(SECTION)).await;
    assert!(output.matches("renewed").count() >= 3 && !output.contains("--clients-updated"), "{output}");
    client.assert_served().await;
    job.end(Effort::only_commands(1)).await;

    let mut job = Job::begin(reader, "add a name to the certificate").await;
    let output = job.follow(Page::read("certificates.md").commands("Add a name")).await;
    assert!(output.contains("api.pem now"), "{output}");
    client.assert_served().await;
    assert_one_chain(job.reader).await;
    job.end(Effort::only_commands(1)).await;
}

/// Asserts that every replica presents exactly the certificates in `api.pem`, and that they list the added name.
pub async fn assert_one_chain(reader: &Reader) {
    let shell = reader.machines.shell(FIRST);
    let blocks = |text: &str| -> BTreeSet<String> {
        let bodies = text.split("-----BEGIN CERTIFICATE-----").skip(1);
        bodies.filter_map(|rest| rest.split('-').next()).map(str::to_owned).collect()
    };
    let expected = blocks(&shell.output("cat mux-cluster/api.pem").await);
    let checks = "-CAfile mux-cluster/api.pem -verify_hostname pay.example -verify_return_error";
    for address in API_ADDRESSES {
        let shown = shell
            .output(&format!("openssl s_client -connect {address} -showcerts {checks} </dev/null"))
            .await;
        assert_eq!(blocks(&shown), expected, "{address}");
    }
}
