//! Feeds the ledger with CLN's channels and coin movements, saves it, and reports the outcomes.

use super::ledger::{Credit, Cursors, Outcome};
use super::session::Session;
use mux_machine::types::PaymentHash;
use mux_proto::routerrpc::{FinalHtlcEvent, htlc_event::Event};
use muxd_lightning::htlc::HtlcId;
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// The longest pause between two checks. CLN sends no notification when a failed HTLC ends.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a check, as a multiple of its duration. CLN handles calls and HTLCs in one thread.
const PAUSE: u32 = 2;

const MOVES_PER_CALL: usize = 1_000;

/// The number of outcomes at which they move from the ledger to the store's pages.
const ENDED_MAX: usize = 64;

#[derive(Deserialize)]
struct Moves {
    #[serde(alias = "channelmoves", alias = "chainmoves")]
    moves: Vec<Move>,
}

#[derive(Deserialize)]
struct Move {
    created_index: u64,
    /// The `channel_id`, for a movement of a channel's funds.
    account_id: String,
    credit_msat: u64,
    primary_tag: String,
    payment_hash: Option<PaymentHash>,
}

#[derive(Deserialize)]
struct Index {
    created: u64,
}

impl Session {
    /// Returns an HTLC's outcome, once it is saved.
    pub(super) async fn look_up(&self, htlc: HtlcId) -> Result<Option<Outcome>, Status> {
        let (outcome, revision) = {
            let ledger = self.ledger.lock();
            (ledger.outcome(htlc), ledger.revision())
        };
        match outcome {
            Some(outcome) => self.save(revision).await.map(|()| Some(outcome)),
            None => self.store().outcome(htlc).await,
        }
    }

    /// Starts at CLN's newest movements if no open HTLC can have an older one.
    pub(super) async fn skip_old_moves(&self) -> Result<(), Status> {
        if self.ledger.lock().open().next().is_some() {
            return Ok(());
        }
        let (channel_moves, chain_moves) =
            (self.last_index("channelmoves").await?, self.last_index("chainmoves").await?);
        self.ledger.lock().cursors = Cursors { channel_moves, chain_moves };
        Ok(())
    }

    async fn last_index(&self, subsystem: &str) -> Result<u64, Status> {
        let params = json!({ "subsystem": subsystem, "indexname": "created", "nextvalue": 0 });
        Ok(self.plugin.call::<Index>("wait", params).await?.created)
    }

    /// Saves the ledger on request. One write covers all changes that were made during the previous one.
    pub(super) async fn keep_saving(&self) -> Result<!, Status> {
        loop {
            self.needs_save.notified().await;
            let (revision, encoded) = {
                let ledger = self.ledger.lock();
                (ledger.revision(), ledger.encode())
            };
            if revision > *self.saved.borrow() {
                self.store().put_ledger(&encoded).await?;
                self.saved.send_replace(revision);
            }
        }
    }

    pub(super) async fn keep_checking(&self) -> Result<!, Status> {
        loop {
            let started = Instant::now();
            self.check().await?;
            sleep(started.elapsed().saturating_mul(PAUSE).min(CHECK_INTERVAL)).await;
            let _ = timeout(CHECK_INTERVAL, self.needs_check.notified()).await;
        }
    }

    async fn check(&self) -> Result<(), Status> {
        let (open, mut cursors) = {
            let ledger = self.ledger.lock();
            (ledger.open().map(|(id, _)| id).collect::<Vec<_>>(), ledger.cursors)
        };
        // List the channels first: the movement of an HTLC that they no longer have is then among those that follow.
        let channels = self.list_peers_of(&open.iter().map(|htlc| htlc.chan_id).collect()).await?;
        let mut credits = self.credits(false, &mut cursors.channel_moves).await?;
        credits.extend(self.credits(true, &mut cursors.chain_moves).await?);
        let (ended, revision) = {
            let mut ledger = self.ledger.lock();
            ledger.credit(credits, cursors);
            (ledger.conclude(&open, &channels), ledger.revision())
        };
        self.deliver_on_chain(&channels)?;
        self.save(revision).await?;
        for (htlc, outcome) in ended {
            let event = FinalHtlcEvent { settled: outcome.is_settled(), offchain: outcome.is_off_chain() };
            self.publish(htlc, 0, Event::FinalHtlcEvent(event));
        }
        let ended: Vec<_> = self.ledger.lock().ended().collect();
        if ended.len() >= ENDED_MAX {
            self.store().put_outcomes(&ended).await?;
            self.ledger.lock().forget(ended.iter().map(|(htlc, _)| *htlc));
        }
        Ok(())
    }

    /// Returns the movements after `cursor` that settle an incoming HTLC, and advances it.
    async fn credits(&self, is_on_chain: bool, cursor: &mut u64) -> Result<Vec<Credit>, Status> {
        let (method, tag) =
            if is_on_chain { ("listchainmoves", "htlc_fulfill") } else { ("listchannelmoves", "invoice") };
        let mut credits = Vec::new();
        loop {
            let params = json!({ "index": "created", "start": *cursor + 1, "limit": MOVES_PER_CALL });
            let Moves { moves } = self.plugin.call(method, params).await?;
            *cursor = moves.last().map_or(*cursor, |last| last.created_index);
            credits.extend(
                moves.iter().filter(|one| one.primary_tag == tag && one.credit_msat > 0).filter_map(|one| {
                    let chan_id = self.ids.lock().of_channel(&one.account_id)?;
                    Some(Credit {
                        chan_id,
                        hash: one.payment_hash?,
                        amount_msat: one.credit_msat,
                        is_on_chain,
                    })
                }),
            );
            if moves.len() < MOVES_PER_CALL {
                return Ok(credits);
            }
        }
    }
}
