//! Turns sending on in a running cluster.

use super::super::{Page, Reader};
use super::job::{Effort, Job, enter};

const PAGE: &str = "sending.md";
const SECTION: &str = "Turn sending on";

/// The macaroon that the job saves, relative to the first replica's directory.
pub const SHOP: &str = "shop.macaroon";

pub async fn turn_on(reader: &mut Reader) {
    let mut job = Job::begin(reader, "turn sending on").await;
    job.follow(Page::read(PAGE).block(SECTION, 0)).await;
    pay_out(job.reader, SHOP, 1).await;
    job.end(Effort::only_commands(4)).await;
}

/// Tries sending as the manual says, with this macaroon. The payee must then have `count` payments.
pub async fn pay_out(reader: &mut Reader, macaroon: &str, count: i64) {
    for mut command in Page::read(PAGE).block(SECTION, 1) {
        command.line = command.line.replace(SHOP, macaroon);
        enter(reader, command).await;
    }
    reader.wait_sent(count).await;
}
