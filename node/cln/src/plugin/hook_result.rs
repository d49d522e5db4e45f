//! Turns an answer into the result of a hook call.

use crate::protocol::Answer;
use crate::rpc::HookCall;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// `temporary_channel_failure` with an empty channel update.
const TEMPORARY_CHANNEL_FAILURE: &str = "10070000";

/// `invalid_onion_blinding` with a hash of zeros, because the hook does not show the incoming onion.
const INVALID_ONION_BLINDING: &str = "c0180000000000000000000000000000000000000000000000000000000000000000";

/// `htlc` is `None` for a channel opening.
pub(super) fn hook_result(answer: &Answer, htlc: Option<&HookCall>) -> Value {
    match (answer, htlc) {
        // At the start of a blinded path, CLN hides its own failures, but not those of a plugin.
        (Answer::Fail | Answer::FailOnion(_) | Answer::FailBadOnion(_), Some(htlc))
            if htlc.onion.is_blinded() =>
        {
            json!({ "result": "fail", "failure_message": INVALID_ONION_BLINDING })
        }
        (Answer::Settle(preimage), Some(_)) => {
            json!({ "result": "resolve", "payment_key": hex::encode(preimage) })
        }
        (Answer::FailOnion(onion), Some(_)) => {
            json!({ "result": "fail", "failure_onion": hex::encode(&onion[..]) })
        }
        (Answer::FailBadOnion(code), Some(htlc)) => {
            let message = format!("{code:04x}{}", hex::encode(Sha256::digest(&htlc.onion.next_onion)));
            json!({ "result": "fail", "failure_message": message })
        }
        (Answer::Fail, Some(_)) => {
            json!({ "result": "fail", "failure_message": TEMPORARY_CHANNEL_FAILURE })
        }
        (Answer::Reject(why), None) => json!({ "result": "reject", "error_message": why }),
        _ => json!({ "result": "continue" }),
    }
}
