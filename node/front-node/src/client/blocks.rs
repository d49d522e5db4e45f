//! Calls that read the chain through LND.

use super::permissions::is_permitted;
use super::{ANSWER_BYTES_MAX, LndClient, LndError, Macaroon};
use bytes::Bytes;
use mux_machine::types::BlockHeight;
use mux_proto::chainrpc::{GetBlockHashRequest, GetBlockRequest, chain_kit_client::ChainKitClient};
use mux_raft_io::PeerChannel;
use std::time::Duration;
use tonic::service::interceptor::InterceptedService;
use tonic::{Response, Status};

/// The timeout for `GetBlock`. With Neutrino or a pruned backend, LND first downloads the block from a peer.
const BLOCK_DEADLINE: Duration = Duration::from_secs(60);

impl LndClient {
    /// Returns the current height of LND's chain notifier. LND has not acted on any spend in a later block.
    pub async fn notifier_height(&self) -> Result<BlockHeight, LndError> {
        let mut epochs = self.block_epochs().await?;
        let first = async {
            let epoch = epochs.message().await?;
            epoch.map(Response::new).ok_or_else(|| {
                Status::unavailable("LND closed the block subscription before it sent a block")
            })
        };
        Ok(self.once("RegisterBlockEpochNtfn", first).await?.height)
    }

    /// Returns the hash of the best chain's block at this height.
    pub async fn block_hash(&self, height: BlockHeight) -> Result<Bytes, LndError> {
        let mut client = self.chain_kit();
        let request = GetBlockHashRequest { block_height: height.into() };
        Ok(self.once("GetBlockHash", client.get_block_hash(request)).await?.block_hash)
    }

    /// Returns a block in consensus encoding.
    pub async fn raw_block(&self, block_hash: Bytes) -> Result<Bytes, LndError> {
        let mut client = self.chain_kit();
        let request = GetBlockRequest { block_hash };
        Ok(self.within("GetBlock", BLOCK_DEADLINE, client.get_block(request)).await?.raw_block)
    }

    /// Returns whether the macaroon permits `GetBlockHash` and `GetBlock`. LND checks the macaroon before the
    /// arguments, so no block is downloaded. Retries until LND responds.
    pub async fn may_read_blocks(&self) -> bool {
        is_permitted(|| self.block_hash(0)).await && is_permitted(|| self.raw_block(Bytes::new())).await
    }

    fn chain_kit(&self) -> ChainKitClient<InterceptedService<PeerChannel, Macaroon>> {
        ChainKitClient::with_interceptor(self.channel.clone(), self.macaroon.clone())
            .max_decoding_message_size(ANSWER_BYTES_MAX)
    }
}
