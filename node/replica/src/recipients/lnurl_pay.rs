//! Gets an invoice by LNURL-pay (LUD-06). Every request, also after a redirect, follows the webhooks' rules for destinations.

use crate::webhook::{Sender, Target};
use anyhow::{Context as _, bail, ensure};
use http::header::LOCATION;
use mux_raft::types::Msat;
use muxd_common::input::shown;
use serde_json::Value;

/// The metadata can have an image.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

const REDIRECTS_MAX: usize = 3;

/// The part of a server's own error that is repeated.
const REASON_CHARS_MAX: usize = 200;

/// Returns the payment request that the server gives for this amount. The caller limits the time.
///
/// # Errors
/// A destination is not allowed, or the server gives no invoice.
pub async fn fetch(sender: &Sender, target: Target, amount: Msat) -> anyhow::Result<String> {
    let terms = get(sender, target).await?;
    ensure!(terms["tag"] == "payRequest", "it is not for receiving payments");
    let (Some(least), Some(most), Some(callback)) =
        (terms["minSendable"].as_u64(), terms["maxSendable"].as_u64(), terms["callback"].as_str())
    else {
        bail!("its answer lacks minSendable, maxSendable or callback");
    };
    ensure!((least..=most).contains(&amount.0), "it accepts only {least} to {most} msat");
    let separator = if callback.contains('?') { '&' } else { '?' };
    let callback = Target::parse(&format!("{callback}{separator}amount={}", amount.0));
    let answer = get(sender, callback.ok().context("its callback is not a valid URL")?).await?;
    Ok(answer["pr"].as_str().context("its answer has no invoice")?.to_owned())
}

async fn get(sender: &Sender, mut target: Target) -> anyhow::Result<Value> {
    for _ in 0..=REDIRECTS_MAX {
        let response = sender.get(&target, RESPONSE_BYTES_MAX).await?;
        let (status, location) = (response.status(), response.headers().get(LOCATION));
        if let Some(location) =
            location.and_then(|value| value.to_str().ok()).filter(|_| status.is_redirection())
        {
            target = target.follow(location).context("it redirects to an invalid URL")?;
            continue;
        }
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if body["status"] == "ERROR" {
            let reason: String =
                body["reason"].as_str().unwrap_or_default().chars().take(REASON_CHARS_MAX).collect();
            bail!("it refused: {}", shown::line(&reason));
        }
        ensure!(status.is_success() && body.is_object(), "it answered {status}, without an LNURL response");
        return Ok(body);
    }
    bail!("it redirects more than {REDIRECTS_MAX} times")
}
