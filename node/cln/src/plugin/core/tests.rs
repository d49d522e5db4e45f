use super::*;

const VIRTUAL: &str = "9000000x1x1";
const EXPIRY: u32 = 200;

fn hook(id: u64, onion: &Value) -> Value {
    let mut params = json!({
        "htlc": {
            "short_channel_id": "100x1x0", "id": id, "amount_msat": 1_000, "cltv_expiry": EXPIRY,
            "cltv_expiry_relative": -1, "payment_hash": "11".repeat(32),
        },
        "onion": { "forward_msat": 900, "outgoing_cltv_value": 150, "next_onion": "00" },
    });
    params["onion"].as_object_mut().unwrap().extend(onion.as_object().unwrap().clone());
    json!({ "id": format!("cln:{id}"), "method": "htlc_accepted", "params": params })
}

fn to(scid: &str) -> Value {
    json!({ "short_channel_id": scid })
}

/// The outputs since the last call: the results for `lightningd`, the RPC requests, and the proxies' events.
fn outputs(plugin: &mut Plugin) -> (Vec<String>, Vec<Value>, Vec<Event>) {
    let (mut results, mut requests, mut events) = (Vec::new(), Vec::new(), Vec::new());
    for output in plugin.take_outputs() {
        match output {
            Output::Lightningd(text) => {
                let response: Value = serde_json::from_str(&text).unwrap();
                results.push(format!(
                    "{} {}",
                    response["id"].as_str().unwrap(),
                    response["result"]["result"].as_str().unwrap()
                ));
            }
            Output::Rpc(text) => requests.push(serde_json::from_str(&text).unwrap()),
            Output::Proxy(_, text) | Output::Droppable(_, text) => {
                if let FromPlugin::Event(event) = serde_json::from_str(&text).unwrap() {
                    events.push(event);
                }
            }
        }
    }
    (results, requests, events)
}

fn intercept(plugin: &mut Plugin) -> ClientId {
    let client = plugin.connect();
    plugin.handle_proxy(client, &frame(&ToPlugin::Intercept));
    client
}

#[test]
fn without_a_proxy_only_htlcs_for_the_virtual_node_are_held() {
    let mut plugin = Plugin::default();
    let mut aliased = hook(3, &to(VIRTUAL));
    aliased["params"]["forward_to"] = json!("ab".repeat(32));
    let broken = json!({ "id": "cln:4", "method": "htlc_accepted", "params": { "onion": 7 } });
    for message in [hook(0, &to(VIRTUAL)), hook(1, &to("100x2x0")), hook(2, &json!({})), aliased, broken] {
        plugin.handle_lightningd(&message.to_string());
    }
    assert_eq!(
        outputs(&mut plugin).0,
        ["cln:1 continue", "cln:2 continue", "cln:3 continue", "cln:4 continue"]
    );
}

#[test]
fn after_a_proxy_disconnects_forwards_resume_and_the_next_proxy_gets_the_held_htlcs() {
    let mut plugin = Plugin::default();
    let first = intercept(&mut plugin);
    plugin.handle_lightningd(&hook(0, &to(VIRTUAL)).to_string());
    plugin.handle_lightningd(&hook(1, &to("100x2x0")).to_string());
    let (results, _, events) = outputs(&mut plugin);
    assert_eq!((results.len(), events.len()), (0, 2));
    let Event::Htlc(call, _) = events[0] else { panic!("{events:?}") };
    let settle = frame(&ToPlugin::Answer(call, Answer::Settle([7; 32])));
    let second = intercept(&mut plugin);
    plugin.handle_proxy(second, &settle);
    plugin.disconnect(second);
    assert_eq!(outputs(&mut plugin), (vec![], vec![], vec![]), "a second proxy has no effect");

    plugin.disconnect(first);
    let third = intercept(&mut plugin);
    assert_eq!(outputs(&mut plugin), (vec!["cln:1 continue".into()], vec![], events[..1].to_vec()));
    plugin.handle_proxy(third, &json!({ "answer": [call, { "settle": "07" }] }).to_string());
    plugin.handle_proxy(third, &settle);
    plugin.handle_proxy(third, &settle);
    assert_eq!(
        outputs(&mut plugin).0,
        ["cln:0 resolve"],
        "a short preimage and a repeated answer are dropped"
    );
}

/// Responds to the plugin's request for the channels with these, which all carry HTLC 0.
fn list(plugin: &mut Plugin, channels: &[(&str, &str)]) {
    let htlc = json!({
        "direction": "in", "id": 0, "amount_msat": 1_000, "expiry": EXPIRY, "payment_hash": "11".repeat(32), "state": "",
    });
    let channel = |(scid, state)| json!({ "channel_id": scid, "short_channel_id": scid, "state": state, "htlcs": [htlc] });
    let channels = Vec::from_iter(channels.iter().copied().map(channel));
    let request = outputs(plugin).1.remove(0);
    plugin.handle_response(&json!({ "id": request["id"], "result": { "channels": channels } }).to_string());
}

/// Holds one HTLC, and adds blocks at which these channels carry it.
fn holding(blocks: &[(u32, &[(&str, &str)])]) -> Plugin {
    let mut plugin = Plugin::default();
    plugin.handle_lightningd(&hook(0, &to(VIRTUAL)).to_string());
    for (height, channels) in blocks {
        let block =
            json!({ "method": "block_added", "params": { "block_added": { "height": height, "hash": "" } } });
        plugin.handle_lightningd(&block.to_string());
        list(&mut plugin, channels);
    }
    plugin
}

/// Returns the results and the number of open calls.
fn after_blocks(blocks: &[(u32, &[(&str, &str)])]) -> (Vec<String>, usize) {
    let mut plugin = holding(blocks);
    (outputs(&mut plugin).0, plugin.calls.len())
}

#[test]
fn an_answer_for_a_closed_channel_is_passed_on_only_if_cln_still_has_the_htlc() {
    let closed = &[("100x1x0", "ONCHAIN")][..];
    for (channels, expected) in [(closed, &["cln:0 resolve"][..]), (&[], &[])] {
        let mut plugin = holding(&[(50, closed)]);
        let (client, call) = (intercept(&mut plugin), *plugin.calls.keys().next().unwrap());
        plugin.handle_proxy(client, &frame(&ToPlugin::Answer(call, Answer::Settle([7; 32]))));
        list(&mut plugin, channels);
        assert_eq!(outputs(&mut plugin).0, expected);
        assert!(plugin.calls.is_empty());
    }
}

#[test]
fn a_held_htlc_fails_19_blocks_before_expiry_or_at_expiry_if_its_channel_is_on_chain() {
    // A splice has changed the scid.
    let (normal, closed) = (&[("150x1x0", "CHANNELD_NORMAL")][..], &[("150x1x0", "ONCHAIN")][..]);
    let (held, failed) = ((vec![], 1), (vec!["cln:0 fail".to_owned()], 0));
    assert_eq!(after_blocks(&[(EXPIRY - 20, normal)]), held);
    assert_eq!(after_blocks(&[(EXPIRY - 19, normal)]), failed);
    assert_eq!(after_blocks(&[(EXPIRY - 30, normal), (EXPIRY - 1, closed)]), held);
    assert_eq!(after_blocks(&[(EXPIRY - 30, normal), (EXPIRY, closed)]), failed);
}

#[test]
fn an_htlc_that_cln_may_have_freed_gets_no_response() {
    let (own, copy) = (("100x1x0", "CHANNELD_NORMAL"), ("101x1x0", "CHANNELD_NORMAL"));
    assert_eq!(after_blocks(&[(EXPIRY, &[])]), (vec![], 0));
    let spliced = ("150x1x0", "ONCHAIN");
    assert_eq!(after_blocks(&[(50, &[spliced, copy]), (EXPIRY - 19, &[copy])]), (vec![], 0));
    assert_eq!(after_blocks(&[(50, &[own, copy]), (EXPIRY - 19, &[copy])]), (vec![], 0));
    assert_eq!(after_blocks(&[(EXPIRY - 101, &[own]), (EXPIRY, &[(own.0, "ONCHAIN")])]), (vec![], 0));
}

#[test]
fn a_proxy_can_neither_spend_nor_touch_other_plugins_data() {
    let mut plugin = Plugin::default();
    let client = plugin.connect();
    for (method, params, is_relayed) in [
        ("getinfo", json!({}), true),
        ("datastore", json!({ "key": ["mux", "ledger"] }), true),
        ("datastore", json!({ "key": ["commando"] }), false),
        ("listconfigs", json!({ "config": "important-plugin" }), true),
        ("listconfigs", json!({}), false),
        ("listdatastore", json!({}), false),
        ("listdatastore", json!([["mux"]]), false),
        ("listpeers", json!({}), true),
        ("listpeers", json!({ "level": "io" }), false),
        ("connect", json!({ "id": "02".repeat(33) }), true),
        ("connect", json!({ "id": "02".repeat(33) + "@localhost" }), false),
        ("connect", json!({ "id": "02".repeat(33), "host": "localhost" }), false),
        ("disconnect", json!({ "id": "02".repeat(33), "force": true }), false),
        ("injectonionmessage", json!({ "message": "00".repeat(65_498) }), true),
        ("injectonionmessage", json!({ "message": "00".repeat(65_499) }), false),
        ("withdraw", json!({ "key": ["mux"] }), false),
    ] {
        plugin.handle_proxy(client, &frame(&ToPlugin::Request { id: 1, method: method.into(), params }));
        assert_eq!(outputs(&mut plugin).1.len(), usize::from(is_relayed), "{method}");
    }
}

#[test]
fn connect_events_name_the_peer() {
    let (mut plugin, peer) = (Plugin::default(), mux_machine::types::NodePubkey([2; 33]));
    intercept(&mut plugin);
    plugin.handle_lightningd(
        &json!({ "method": "connect", "params": { "connect": { "id": peer } } }).to_string(),
    );
    assert_eq!(outputs(&mut plugin).2, [Event::PeerChanged(peer)]);
}

#[test]
fn a_proxy_may_fetch_only_recent_blocks_and_only_one_at_a_time() {
    let mut plugin = Plugin::default();
    let client = plugin.connect();
    let ask = |plugin: &mut Plugin, height: u32| {
        let (method, params) = (BLOCK_METHOD.into(), json!({ "height": height }));
        plugin.handle_proxy(client, &frame(&ToPlugin::Request { id: 1, method, params }));
        outputs(plugin).1.pop()
    };
    assert_eq!(ask(&mut plugin, 700), None);
    plugin.handle_proxy(
        client,
        &frame(&ToPlugin::Request { id: 1, method: "getinfo".into(), params: json!({}) }),
    );
    let id = outputs(&mut plugin).1[0]["id"].clone();
    plugin.handle_response(&json!({ "id": id, "result": { "blockheight": 1_000 } }).to_string());
    assert_eq!(ask(&mut plugin, 700), None);
    let relayed = ask(&mut plugin, 999).unwrap();
    assert_eq!(ask(&mut plugin, 1_000), None);
    plugin.handle_response(&json!({ "id": relayed["id"], "result": {} }).to_string());
    assert_eq!(ask(&mut plugin, 1_000).unwrap()["params"]["height"], 1_000);
}

#[test]
fn every_failure_of_a_blinded_htlc_is_returned_as_invalid_onion_blinding() {
    let onion = Answer::FailOnion([1; muxd_lightning::onion::FAILURE_PACKET_BYTES]);
    let hidden = json!({ "result": "fail", "failure_message": format!("c018{}", "00".repeat(32)) });
    for (payload, is_blinded) in
        [("030a0100", true), ("fd01000a", true), ("0a02010a", false), ("fd010a02", false)]
    {
        let call = hook(0, &json!({ "short_channel_id": VIRTUAL, "payload": payload }));
        let call = HookCall::deserialize(&call["params"]).unwrap();
        for answer in [&Answer::Fail, &Answer::FailBadOnion(0xc005), &onion] {
            assert_eq!(hook_result(answer, Some(&call)) == hidden, is_blinded, "{payload}");
        }
        assert_eq!(hook_result(&Answer::Settle([7; 32]), Some(&call))["result"], "resolve");
    }
}

#[test]
fn onion_messages_reach_neither_the_interceptor_nor_a_disconnected_proxy() {
    let mut plugin = Plugin::default();
    let (_, client) = (intercept(&mut plugin), plugin.connect());
    let (method, params) = (RECEIVE_METHOD.into(), json!({ "id": "02" }));
    plugin.handle_proxy(client, &frame(&ToPlugin::Request { id: 1, method, params }));
    plugin.take_outputs();
    let params = json!({ UNDELIVERED_MESSAGE: { "next_node_id": "02", "outgoing": "ab" } });
    for _ in 0..2 {
        plugin.handle_lightningd(&json!({ "method": UNDELIVERED_MESSAGE, "params": params }).to_string());
        plugin.disconnect(client);
    }
    assert_eq!(
        plugin.take_outputs(),
        [Output::Droppable(client, frame(&FromPlugin::OnionMessage("ab".into())))]
    );
}

#[test]
fn a_flood_of_calls_for_onion_messages_does_not_block_other_calls() {
    let mut plugin = Plugin::default();
    let client = plugin.connect();
    for method in ["listpeers"; 2 * MESSAGE_CALLS_MAX].into_iter().chain(["getinfo"]) {
        plugin.handle_proxy(
            client,
            &frame(&ToPlugin::Request { id: 1, method: method.into(), params: json!({}) }),
        );
    }
    assert_eq!(outputs(&mut plugin).1[MESSAGE_CALLS_MAX]["method"], "getinfo");
}
