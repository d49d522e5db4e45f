//! `muxcli cluster raise-indexes`.

use super::connect::{ApplicationApi, Client};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{pairs, render};
use clap::Args;
use mux_proto::mux::v1::LastIndexes;
use muxd_common::input::count::count;
use serde_json::json as value;

/// `muxcli cluster raise-indexes`
#[derive(Debug, Args)]
pub struct RaiseIndexesArgs {
    /// The old node's highest add_index.
    #[arg(long, default_value_t = 0, value_name = "NUMBER", value_parser = count::<u64>)]
    pub add_index: u64,
    /// The old node's highest settle_index.
    #[arg(long, default_value_t = 0, value_name = "NUMBER", value_parser = count::<u64>)]
    pub settle_index: u64,
    /// The old node's highest payment_index.
    #[arg(long, default_value_t = 0, value_name = "NUMBER", value_parser = count::<u64>)]
    pub payment_index: u64,
}

pub(super) async fn raise(
    client: &mut Client,
    args: RaiseIndexesArgs,
    as_json: bool,
) -> Result<String, Failure> {
    let RaiseIndexesArgs { add_index, settle_index, payment_index } = args;
    let request = LastIndexes { add_index, settle_index, payment_index };
    let last = client.call(CallEffect::Idempotent, request, ApplicationApi::raise_indexes).await?;
    let text = pairs([
        ("Last add_index", last.add_index.to_string()),
        ("Last settle_index", last.settle_index.to_string()),
        ("Last payment_index", last.payment_index.to_string()),
    ]);
    let result = value!({
        "add_index": last.add_index,
        "settle_index": last.settle_index,
        "payment_index": last.payment_index,
    });
    Ok(render(as_json, &result, &text))
}
