//! The testbed's btcd, with calls that fail the scenario on an error.

use super::Backend;
use mux_testbed::real;
use serde_json::json;
use std::path::Path;

#[derive(derive_more::Deref, derive_more::DerefMut)]
pub struct Chain(real::Chain);

impl Chain {
    pub async fn start(backend: Backend, dir: &Path, name: &str, follow: Option<&Self>) -> Self {
        Self(real::Chain::start(backend.network, dir, name, follow.map(|other| &other.0)).await.unwrap())
    }

    /// Returns the time in the last block's header.
    pub async fn block_time(&self) -> i64 {
        let hash = self.call("getbestblockhash", json!([])).await.unwrap();
        self.call("getblockheader", json!([hash, true])).await.unwrap()["time"].as_i64().unwrap()
    }

    pub async fn block(&self, height: u32) -> bitcoin::Block {
        let hash = self.call("getblockhash", json!([height])).await.unwrap();
        let block = self.call("getblock", json!([hash, 0])).await.unwrap();
        bitcoin::consensus::encode::deserialize_hex(block.as_str().unwrap()).unwrap()
    }

    pub async fn mine(&self, blocks: u32) {
        self.0.mine(blocks).await.unwrap();
    }
}
