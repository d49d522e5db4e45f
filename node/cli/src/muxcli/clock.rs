//! `muxcli cluster confirm-time`.

use super::connect::{Client, ClockApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::render;
use mux_proto::mux::v1::{ConfirmTimeRequest, ConfirmTimeResponse};
use mux_raft::clock::{Clock as _, SystemClock};
use muxd_common::time::format_ms;
use serde_json::json as value;
use std::cmp::Ordering;

pub(super) async fn confirm(client: &mut Client, force: bool, as_json: bool) -> Result<String, Failure> {
    let request = ConfirmTimeRequest { now_ms: SystemClock::new().wall_ms(), force };
    let ConfirmTimeResponse { former_ms, now_ms } =
        client.call(CallEffect::Idempotent, request, ClockApi::confirm_time).await?;
    let (former, now) = (format_ms(former_ms), format_ms(now_ms));
    let text = match now_ms.cmp(&former_ms) {
        Ordering::Equal => format!("The cluster's time agrees with the replicas' clocks: {now}.\n"),
        Ordering::Greater => format!("The cluster's time stepped forward from {former} to {now}.\n"),
        Ordering::Less => format!(
            "The cluster's time was {former}. New records are dated from {now} on, and existing ones keep their \
             dates.\nRun `muxcli backup save`: an older backup lacks this correction.\n"
        ),
    };
    Ok(render(as_json, &value!({ "former_ms": former_ms, "now_ms": now_ms }), &text))
}
