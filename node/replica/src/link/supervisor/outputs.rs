//! Executes the core's outputs: sends responses, passes proposals and queries to `jobs`, and logs alarms.

use super::Supervisor;
use super::answers;
use super::jobs::ScreenJob;
use crate::link::core::{HtlcResponse, LinkOutput, ResponseAction};
use crate::link::journal::needs_journal;
use crate::link::spans;

impl Supervisor {
    pub(super) fn do_outputs(&mut self) {
        let mut screen: Vec<ScreenJob> = Vec::new();
        while let Some(output) = self.core.next_output() {
            match output {
                LinkOutput::Send(answer) => self.send(answer),
                LinkOutput::Propose { id, spans, command } => {
                    let proxy = self.client.as_ref().filter(|client| {
                        client.is_shared()
                            && needs_journal(&command)
                            && self.parts.connection.takes_receipts()
                    });
                    self.jobs.propose(id, &spans, command, proxy.cloned());
                }
                LinkOutput::Barrier { stream } => self.jobs.barrier(stream),
                LinkOutput::Hear { number } => {
                    // Without a connection, the stream is about to end and the round trip is not needed.
                    if let Some(client) = self.client.clone() {
                        self.jobs.hear(client, self.parts.config.timing.answer_timeout, number);
                    }
                }
                LinkOutput::LookUp { number, with_list, htlcs } => {
                    // Without a connection, the stream is about to end and the lookup is not needed.
                    if let Some(client) = self.client.clone() {
                        self.jobs.look_up(client, number, with_list, htlcs);
                    }
                }
                LinkOutput::NotDelivered { key, hash, incoming_expiry, is_decided } => {
                    self.metrics.undelivered(self.core.undelivered());
                    let what_happens = if is_decided {
                        "it cannot be settled off chain; a force-close before its expiry is needed to claim it on chain"
                    } else {
                        "the payer must wait until it expires, when the peer force-closes the channel; closing the channel \
                         earlier refunds the payer sooner, and restarting LND does not help"
                    };
                    tracing::error!(
                        circuit_key = %key, payment_hash = %hash, incoming_expiry,
                        "ALARM: LND no longer delivers a pending HTLC to the interceptor: {what_happens}"
                    );
                }
                LinkOutput::Screen { number, htlc, request, context, span } => {
                    screen.push(ScreenJob { number, htlc, request, context, span });
                }
                LinkOutput::Alarm { key, hash, incoming_expiry, height, remedy } => {
                    self.metrics.alarm();
                    let remedy = remedy.text();
                    tracing::error!(
                        circuit_key = %key, payment_hash = %hash, incoming_expiry, height,
                        "CRITICAL: a settled HTLC is not final and about to expire; {remedy}"
                    );
                }
                LinkOutput::ForceClose { chan_id, htlcs } => match self.client.clone() {
                    Some(client) => {
                        self.jobs.force_close(client, self.parts.front.alias.clone(), chan_id, &htlcs);
                    }
                    None => self.force_close_ended(chan_id),
                },
            }
        }
        if !screen.is_empty() {
            let bars_holds = self.with_core(|core, state, _| core.bars_holds(state));
            self.jobs.screen(self.parts.front.node, bars_holds, self.client.clone(), screen);
        }
    }

    fn send(&mut self, answer: HtlcResponse) {
        let Some(stream) = &self.stream else { return };
        self.metrics.answered(&answer);
        if matches!(answer.action, ResponseAction::Fail(_) | ResponseAction::Reject { .. }) {
            let parts = &self.parts;
            parts.consensus.state().read(|state| parts.refusals.record(&answer, &parts.front, state));
        }
        if !matches!(answer.action, ResponseAction::Resume) {
            spans::answered(&self.parts.front, &answer);
        }
        let answers = stream.answers.clone();
        if matches!(answer.action, ResponseAction::Fail(_)) {
            return self.jobs.answer(answer, answers);
        }
        match answers::response(&answer, &*self.parts.screener) {
            Ok(response) => match answer.action {
                ResponseAction::Settle { hash, .. } if self.parts.connection.takes_receipts() => {
                    self.jobs.settle(hash, &answer.request, response, answers);
                }
                _ => answers.send(response),
            },
            Err(error) => {
                tracing::error!(
                    front_node = %self.parts.front.alias, circuit_key = %answer.key(&self.parts.front.node),
                    payment_hash = %hex::encode(&answer.request.payment_hash), %error, "CRITICAL: cannot settle a decided HTLC"
                );
            }
        }
    }
}
