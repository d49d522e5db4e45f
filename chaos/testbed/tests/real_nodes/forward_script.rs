//! Sends forwards from mallory through alice to carol, and checks the state of each after every step.

use super::TIMEOUT;
use super::circuitbreaker::Circuitbreaker;
use super::hub::{HeldForward, HtlcOutcome, HubNetwork, Path};
use futures::future::join_all;
use mux_testbed::cluster::until;
use std::cell::RefCell;

/// `lnrpc.Failure.FailureCode`
const FEE_INSUFFICIENT: i32 = 12;
pub const TEMPORARY_CHANNEL_FAILURE: i32 = 15;

#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Sends this number of forwards over the channel that the hub opened.
    FromHub(usize),
    /// Sends this number of forwards over the channel that alice opened to mallory.
    FromMallory(usize),
    /// Makes carol settle the forward with this index.
    Settle(usize),
    /// Makes carol fail the forward with this index.
    Cancel(usize),
    /// Only waits for the expected states.
    Wait,
}

/// Steps, each with the states that the forwards must reach, one letter for each: `P` is pending at carol, `Q` is queued
/// at alice, `R` was refused by alice, `S` was settled, and `F` was failed by carol.
pub type Script<'a> = &'a [(Step, &'a str)];

pub struct ScriptedForwards {
    from_hub: Path,
    from_mallory: Path,
    forwards: Vec<HeldForward>,
}

impl ScriptedForwards {
    pub async fn new(net: &HubNetwork) -> Self {
        Self {
            from_hub: net.network.path(&[net.mallory(), net.hub(), net.alice(), net.carol()]).await,
            from_mallory: net.network.path(&[net.mallory(), net.alice(), net.carol()]).await,
            forwards: Vec::new(),
        }
    }

    /// Runs a script against the proxy's firewall.
    pub async fn run(&mut self, net: &HubNetwork, script: Script<'_>) {
        self.run_against(net, None, script).await;
    }

    /// Runs a script against `circuitbreaker`, or else against the proxy's firewall.
    pub async fn run_against(
        &mut self,
        net: &HubNetwork,
        circuitbreaker: Option<&Circuitbreaker>,
        script: Script<'_>,
    ) {
        for (step, expected) in script {
            self.take(net, *step).await;
            let seen = RefCell::new((String::new(), None));
            let what = format!("{step:?} leads to {expected}");
            let reached = until(&what, TIMEOUT, || async {
                seen.replace((self.states().await, None));
                (seen.borrow().0 == *expected).then_some(())?;
                // A forward that is still on its way looks like a queued one, so check the length of the queues too.
                let queued = match circuitbreaker {
                    Some(circuitbreaker) => circuitbreaker.queued().await,
                    None => net.status().await["forwards"]["queued"].as_u64().unwrap(),
                };
                seen.borrow_mut().1 = Some(queued);
                (queued == expected.matches('Q').count() as u64).then_some(())
            });
            reached.await.unwrap_or_else(|error| panic!("{error}; states and queue length: {seen:?}"));
        }
    }

    async fn take(&mut self, net: &HubNetwork, step: Step) {
        let (path, count) = match step {
            Step::FromHub(count) => (&self.from_hub, count),
            Step::FromMallory(count) => (&self.from_mallory, count),
            Step::Settle(at) => return self.forwards[at].settle().await,
            Step::Cancel(at) => return self.forwards[at].cancel().await,
            Step::Wait => return,
        };
        self.forwards.extend(join_all((0..count).map(|_| net.send_forward(path, net.carol()))).await);
    }

    /// Takes a step, and waits until this many forwards are pending, queued and refused, in any order.
    pub async fn burst(&mut self, net: &HubNetwork, step: Step, expected: [usize; 3]) {
        self.take(net, step).await;
        let what = format!("{step:?} leads to {expected:?}");
        let reached = until(&what, TIMEOUT, || async {
            let states = self.states().await;
            (['P', 'Q', 'R'].map(|state| states.matches(state).count()) == expected).then_some(())
        });
        if let Err(error) = reached.await {
            panic!("{error}: {}", self.states().await);
        }
    }

    async fn states(&self) -> String {
        let mut states = String::new();
        for forward in &self.forwards {
            states.push(match forward.htlc.outcome() {
                None if forward.has_arrived().await => 'P',
                None => 'Q',
                Some(HtlcOutcome::Settled) => 'S',
                Some(HtlcOutcome::Failed { hops_left: 0, .. }) => 'F',
                Some(HtlcOutcome::Failed {
                    hops_left: 1,
                    code: TEMPORARY_CHANNEL_FAILURE | FEE_INSUFFICIENT,
                }) => 'R',
                Some(other) => panic!("unexpected outcome after {states}: {other:?}"),
            });
        }
        states
    }

    /// Fails the remaining forwards and forgets all of them. Returns how many were sent.
    pub async fn clear(&mut self) -> usize {
        for forward in self.forwards.iter().filter(|forward| forward.htlc.outcome().is_none()) {
            forward.cancel().await;
        }
        for forward in &self.forwards {
            forward.htlc.wait().await;
        }
        std::mem::take(&mut self.forwards).len()
    }
}
