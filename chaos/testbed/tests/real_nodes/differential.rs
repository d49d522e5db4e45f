//! Sends the same generated calls and payments to a real LND and to a replica, and compares every field of the responses.
//! The only accepted differences are those in [`exceptions`], and each of them must occur.

mod comparison;
mod exceptions;
mod outcomes;
mod pair;
mod requests;
mod steps;

use super::{Backend, Network};
use pair::Pair;
use rand::{SeedableRng as _, rngs::StdRng};

/// Environment variable: the seed of the call sequence.
const SEED: &str = "MUX_TEST_SEED";

const STEPS: usize = 400;

scenario!([lnd_0_22_bbolt]: a_replica_returns_the_same_responses_as_lnd_for_generated_invoice_calls);
async fn a_replica_returns_the_same_responses_as_lnd_for_generated_invoice_calls(backend: Backend) {
    let seed = std::env::var(SEED).map_or(1, |seed| seed.parse().unwrap());
    let mut network = Network::start(backend.without_delay(), &["payer"], &["alice"], false).await;
    let (mut pair, mut rng) = (Pair::new(&mut network).await, StdRng::seed_from_u64(seed));

    pair.network.step(&format!("{STEPS} generated steps, with {SEED}={seed}"));
    for _ in 0..STEPS {
        Box::pin(steps::generated(&mut pair, &mut rng)).await;
    }
    pair.network.step("the subscriptions have delivered the same invoices");
    pair.compare_subscriptions().await;
    pair.network.step("the requests that only one side accepts");
    steps::diverging(&mut pair).await;

    pair.comparison.finish();
    network.end().await;
}
