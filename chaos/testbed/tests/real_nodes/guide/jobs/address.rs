//! Adds the first Lightning address.

use super::super::{FIRST, Page, Reader, json_in};
use super::job::{Effort, Job, enter};
use crate::network::wait_until;

const SECTION: &str = "Set it up";

pub async fn add_first(reader: &mut Reader) {
    let page = Page::read("lnurl.md");
    let mut job = Job::begin(reader, "add the first Lightning address").await;
    job.follow(page.block(SECTION, 0)).await;

    // These are the requests of a wallet.
    let (requests, shell) = (page.block(SECTION, 1), job.reader.machines.shell(FIRST));
    wait_until("the replica listens for LNURL requests", || async {
        shell.run(&requests[0].line).await.ok()
    })
    .await;
    let mut output = String::new();
    for request in requests {
        output = enter(job.reader, request).await;
    }
    let response = json_in(&output).unwrap_or_default();
    let paid = job.reader.pay(response["pr"].as_str().unwrap_or(&output), "alice").await;
    assert_eq!(paid["lightning_address"], "shop@pay.example");
    job.end(Effort::only_commands(2)).await;
}
