//! Control commands for the chain: mining, lag, reorganizations, and catching up.

use super::{
    Core, Rejected, Reply,
    channel::ChannelStatus,
    memory::{EventLoopInput, TimerEvent},
    output::Output,
};
use mux_proto::lndsim::v1::{self as ctl, Power};

/// Maximum number of blocks per call. Each block is announced separately.
const MAX_BLOCKS: u32 = 10_000;

/// Maximum number of block batches per second for a node that is catching up.
const STEPS_PER_SECOND: u32 = 10;

impl Core {
    pub(super) fn mine_blocks(&mut self, request: &ctl::MineBlocksRequest) -> Result<Reply, Rejected> {
        self.extend(request.blocks.max(1))?;
        Ok(Reply::Chain(self.db.chain.view(self.now_ms)))
    }

    pub(super) fn set_height(&mut self, request: &ctl::SetHeightRequest) -> Result<Reply, Rejected> {
        let tip = self.db.chain.tip();
        if let Some(blocks) = request.height.checked_sub(tip).filter(|blocks| *blocks > 0) {
            self.extend(blocks)?;
        } else {
            self.disconnect_to(request.height);
            self.announce(self.db.chain.height());
        }
        Ok(Reply::Chain(self.db.chain.view(self.now_ms)))
    }

    pub(super) fn reorg(&mut self, request: &ctl::ReorgRequest) -> Result<Reply, Rejected> {
        let tip = self.db.chain.tip();
        if request.depth == 0 || request.depth > tip.min(MAX_BLOCKS) {
            return Err(Rejected::Invalid(format!("depth must be 1..={}", tip.min(MAX_BLOCKS))));
        }
        self.disconnect_to(tip.saturating_sub(request.depth));
        self.extend(request.new_blocks)?;
        Ok(Reply::Chain(self.db.chain.view(self.now_ms)))
    }

    pub(super) fn set_chain_view(&mut self, request: &ctl::SetChainViewRequest) -> Result<Reply, Rejected> {
        let chain = &mut self.db.chain;
        chain.frozen = request.frozen.unwrap_or(chain.frozen);
        chain.lag_blocks = request.lag_blocks.unwrap_or(chain.lag_blocks);
        chain.synced = request.synced_to_chain.unwrap_or(chain.synced);
        chain.blocks_per_second = request.blocks_per_second.unwrap_or(chain.blocks_per_second);
        chain.claims_stuck = request.claims_stuck.unwrap_or(chain.claims_stuck);
        if let Some(age_ms) = request.tip_age_ms {
            chain.found_unix_ms = self.now_ms.saturating_sub(age_ms);
        }
        self.extend(0)?;
        Ok(Reply::Chain(self.db.chain.view(self.now_ms)))
    }

    /// Disconnects the blocks above `height`, which unconfirms the closing transactions in them.
    fn disconnect_to(&mut self, height: u32) {
        self.db.chain.disconnect_to(height);
        self.dirty.chain = true;
        let gone =
            |status: ChannelStatus, spent: u32| matches!(status, ChannelStatus::Closing(_)) && spent > height;
        for channel in self.db.channels.values_mut().filter(|c| gone(c.status, c.spent_height)) {
            channel.spent_height = 0;
            self.dirty.channels.insert(channel.chan_id);
        }
    }

    fn extend(&mut self, blocks: u32) -> Result<(), Rejected> {
        if blocks > MAX_BLOCKS {
            return Err(Rejected::Invalid(format!("cannot mine more than {MAX_BLOCKS} blocks in one call")));
        }
        self.db.chain.mine(blocks, self.now_ms);
        self.dirty.chain = true;
        self.follow_chain();
        Ok(())
    }

    /// Delivers new blocks to the node: all at once, or at the configured rate.
    pub(super) fn follow_chain(&mut self) {
        let pace = self.db.chain.blocks_per_second;
        if pace == 0 {
            return self.see_blocks(u32::MAX);
        }
        // A stopped node receives no blocks. It catches up when it starts.
        if !self.mem.catching_up && self.mem.power as i32 >= Power::RpcActive as i32 {
            self.catch_up();
        }
    }

    /// Delivers the next batch of blocks to a node that is behind.
    pub(super) fn catch_up(&mut self) {
        let pace = self.db.chain.blocks_per_second;
        let (blocks, pause_ms) = if pace < STEPS_PER_SECOND {
            (1, 1_000 / pace.max(1))
        } else {
            (pace / STEPS_PER_SECOND, 1_000 / STEPS_PER_SECOND)
        };
        let before = self.db.chain.height();
        self.see_blocks(if pace == 0 { u32::MAX } else { blocks });
        self.mem.catching_up = pace > 0 && self.db.chain.height() > before;
        if self.mem.catching_up {
            self.mem.schedule(self.now_ms.saturating_add(u64::from(pause_ms)), TimerEvent::CatchUp);
        }
    }

    fn see_blocks(&mut self, most: u32) {
        for _ in 0..most {
            let Some(height) = self.db.chain.next_seen() else { return };
            self.dirty.chain = true;
            self.chain_block(height);
            self.announce(height);
            // Run the switch's event loop after each block, because LND notifies it of one block at a time.
            self.run_loop();
        }
    }

    fn announce(&mut self, height: u32) {
        self.mem.queue.push_back(EventLoopInput::Block(height));
        self.outputs.push(Output::Block(self.db.chain.epoch(height)));
    }
}
