//! The messages that the Core Lightning plugin reads from `lightningd` and from a proxy.

use futures::{StreamExt as _, stream};
use muxd_cln::frames::{FrameReader, Socket};
use muxd_cln::plugin::{Sockets, serve};
use serde_json::Value;
use tokio::io::{AsyncWriteExt as _, DuplexStream, duplex, split};

const BUFFER_BYTES: usize = 1 << 20;

/// Enough turns of the scheduler for a message to pass through all the plugin's tasks.
const TURNS: usize = 16;

/// Sends the bytes before the first zero as `lightningd`, and the others as a proxy. The plugin must keep running, and
/// respond only with results, because anything else aborts `lightningd`.
pub fn run(data: &[u8]) {
    for result in results(data) {
        assert!(
            matches!(result.as_str(), None | Some("continue" | "fail" | "reject" | "resolve")),
            "{result}"
        );
    }
}

/// An HTLC with a virtual scid, and a proxy that settles it or calls CLN.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let hex = "11".repeat(32);
    let htlc = format!(
        r#"{{"short_channel_id":"1x1x0","id":0,"amount_msat":9,"cltv_expiry":99,"payment_hash":"{hex}"}}"#
    );
    let onion =
        r#"{"short_channel_id":"9000000x1x1","forward_msat":9,"outgoing_cltv_value":9,"next_onion":"00"}"#;
    let hook = format!(r#"{{"id":"a","method":"htlc_accepted","params":{{"htlc":{htlc},"onion":{onion}}}}}"#);
    let settle = format!(r#"{{"answer":[1,{{"settle":"{hex}"}}]}}"#);
    let request = r#"{"request":{"id":1,"method":"datastore","params":{"key":["mux"]}}}"#;
    [&settle, request]
        .map(|message| format!("{hook}\n\n\0\"intercept\"\n\n{message}\n\n").into_bytes())
        .into()
}

fn results(data: &[u8]) -> Vec<Value> {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let [(mut lightningd, pipes), (_cln_rpc, rpc), (mut proxy, socket)] = [BUFFER_BYTES; 3].map(duplex);
    let (input, output) = split(pipes);
    let proxies = stream::iter([Box::new(socket) as Socket]).boxed();
    let plugin = serve(input, output, async |_, _| Ok(Sockets { rpc: Box::new(rpc), proxies }));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    runtime.block_on(async {
        let peers = async {
            send(
                &mut lightningd,
                &[b"{\"id\":0,\"method\":\"init\"}\n\n", parts.next().unwrap_or_default()].concat(),
            )
            .await;
            send(&mut proxy, parts.next().unwrap_or_default()).await;
        };
        tokio::select! {
            biased;
            () = peers => {}
            ended = plugin => unreachable!("the plugin has ended: {ended:?}"),
        }
        let (mut responses, mut results) = (FrameReader::new(lightningd), Vec::new());
        while let Some(response) = responses.next().await {
            let response: Value = serde_json::from_str(&response).expect("a response must be JSON");
            results.push(response.get("result").expect("a response must have a result")["result"].clone());
        }
        results
    })
}

async fn send(to: &mut DuplexStream, bytes: &[u8]) {
    // The plugin may disconnect a proxy.
    let _ = to.write_all(bytes).await;
    for _ in 0..TURNS {
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_seed_settles_its_htlc() {
        assert_eq!(super::results(&super::seeds()[0])[1..], ["resolve"]);
    }
}
