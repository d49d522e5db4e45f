//! Replaces all keys and macaroons, as when somebody who could read a replica's disk leaves. Of the nodes, it changes alice.

use super::super::{Page, Reader};
use super::client::{ADMIN_TOKEN, Client, LNCLI_REFUSED, LND_ADMIN, MUXCLI_REFUSED, UNTRUSTED};
use super::job::{Effort, Job};
use super::lnd_macaroons::{accepted, join_file};
use super::{API_ADDRESSES, OPERATIONS, REPLICAS, certificates, sending, webhook};
use mux_testbed::receiver::Receiver;

/// `first` has the `api.pem` from `muxd init`, and never gets another.
pub async fn replace(reader: &mut Reader, first: &Client, receiver: &Receiver) {
    let mut job = Job::begin(reader, "replace the keys").await;
    // By now, the first replica has also read the files that the renewal wrote.
    first.assert_served().await;
    let shop = format!("{}/{}", REPLICAS[0].1, sending::SHOP);
    let old = clients(job.reader, ["old-operator", "old-admin", "old-shop"], &shop);
    let old_join = join_file(job.reader);
    assert_eq!(accepted(job.reader, &old_join).await, [true; 2]);
    let earlier_invoice = job.reader.invoice_through("alice").await;

    let shop = Box::pin(follow_procedure(&mut job, &old, receiver)).await;

    job.reader.network.step("the old credentials are refused, and the new ones work");
    first.assert_refused(UNTRUSTED).await;
    for (client, reason) in old.iter().zip([MUXCLI_REFUSED, LNCLI_REFUSED, LNCLI_REFUSED]) {
        client.assert_refused(reason).await;
    }
    for client in clients(job.reader, ["new-operator", "new-admin", "new-shop"], &shop) {
        client.assert_served().await;
    }
    assert_eq!(accepted(job.reader, &old_join).await, [false; 2]);
    certificates::assert_one_chain(job.reader).await;
    assert_eq!(accepted(job.reader, &join_file(job.reader)).await, [true; 2]);
    job.reader.wait_healthy(2).await;
    job.reader.pay(&earlier_invoice, "alice").await;
    sending::pay_out(job.reader, &shop, 3).await;
    webhook::assert_delivered(job.reader, receiver).await;
    job.end(Effort::only_commands(8)).await;
}

/// Enters the commands, and does what the manual asks for between them. Returns the path of the application's new macaroon.
async fn follow_procedure(job: &mut Job<'_>, old: &[Client], receiver: &Receiver) -> String {
    let mut shop = None;
    for command in Page::read(OPERATIONS).commands("Replace the keys") {
        let line = command.line.clone();
        if line.contains(" --clients-updated") {
            old.iter().for_each(Client::update_certificate);
        }
        let output = job.enter(command).await;
        if line.contains(" certificates renew ") || line.contains(" keys rotate ") {
            for client in old {
                client.assert_served().await;
            }
        } else if line.contains(" app rotate ") {
            shop = output.split_whitespace().find(|word| word.ends_with(".macaroon")).map(str::to_owned);
        } else if line.contains(" webhook secret ") {
            webhook::use_secret(receiver, &output);
        }
    }
    shop.unwrap()
}

/// Creates clients with the current files: those of an operator, of an administrator with `lncli`, and of the application.
fn clients(reader: &Reader, [operator, admin, application]: [&'static str; 3], shop: &str) -> [Client; 3] {
    [
        Client::muxcli(&reader.machines, operator, ADMIN_TOKEN, API_ADDRESSES),
        Client::lncli(&reader.machines, admin, LND_ADMIN, API_ADDRESSES),
        Client::lncli(&reader.machines, application, shop, API_ADDRESSES),
    ]
}
