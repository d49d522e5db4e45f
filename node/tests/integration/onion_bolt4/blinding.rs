//! Checks route blinding against BOLT 4's vector files.

use super::{HASH, unhex, vectors};
use muxd_lightning::blinding::{Unblinder, blind};
use muxd_lightning::onion::{forwarder::take_layer, payer::frame};
use secp256k1::{PublicKey, SecretKey};
use serde_json::Value;

fn public(value: &Value) -> PublicKey {
    PublicKey::from_slice(&unhex(value)).unwrap()
}

fn secret(value: &Value) -> SecretKey {
    SecretKey::from_slice(&unhex(value)).unwrap()
}

fn hops(section: &Value) -> &[Value] {
    section["hops"].as_array().unwrap()
}

#[test]
#[ignore = "needs BOLT 4's vector files in the directory MUX_TEST_BOLT_VECTORS"]
fn the_vector_files_say_the_same_about_blinded_routes() {
    let file = vectors("route-blinding-test.json");
    // The route joins two paths of two hops each.
    for given in hops(&file["generate"]).chunks(2) {
        let route: Vec<_> =
            given.iter().map(|hop| (public(&hop["node_id"]), unhex(&hop["encoded_tlvs"]))).collect();
        let path = blind(&secret(&given[0]["session_key"]), &route);
        assert_eq!(path.path_key, public(&given[0]["path_key"]));
        assert_eq!(path.last_path_key, public(&given[1]["path_key"]));
        for (hop, given) in path.hops.iter().zip(given) {
            assert_eq!(hop.node_id, public(&given["blinded_node_id"]));
            assert_eq!(hop.encrypted_data, unhex(&given["encrypted_data"]));
        }
    }
    for (given, hop) in hops(&file["unblind"]).iter().zip(hops(&file["route"])) {
        let node = Unblinder::new(&secret(&given["node_privkey"]), &public(&given["path_key"]));
        assert_eq!(node.onion_key(), secret(&given["blinded_privkey"]));
        assert_eq!(node.decrypt(&unhex(&hop["encrypted_data"])), Some(unhex(&given["decrypted_data"])));
        assert_eq!(node.next_path_key(), public(&given["next_path_key"]));
    }
}

#[test]
#[ignore = "needs BOLT 4's vector files in the directory MUX_TEST_BOLT_VECTORS"]
fn the_vector_files_say_the_same_about_blinded_onions() {
    let file = vectors("blinded-payment-onion-test.json");
    let mut path_key: Option<PublicKey> = None;
    for (given, sent) in hops(&file["decrypt"]).iter().zip(hops(&file["generate"]["full_route"])) {
        let node = secret(&given["node_privkey"]);
        let key = path_key.map_or(node, |path_key| Unblinder::new(&node, &path_key).onion_key());
        let hop = take_layer(&key, &HASH, &unhex(&given["onion"])).unwrap();
        assert_eq!(frame(&hop.payload), unhex(&sent["payload"]));
        path_key = given.get("next_path_key").map(public);
    }
}
