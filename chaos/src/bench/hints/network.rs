//! Generates a random network with hidden balances, and one payment on it.
//!
//! Nodes are numbered: first the front nodes, then the routing nodes, then the payer. The payer and the front nodes have
//! channels only with routing nodes, so the payer is at least two hops away from every front node.

use rand::rngs::StdRng;
use rand::seq::{SliceRandom as _, index};
use rand::{RngExt as _, SeedableRng as _};

const ROUTING_NODES: usize = 20;

/// The average inbound liquidity of a front node: 1,000,000 sat.
const NODE_MSAT: f64 = 1e9;

/// The payer's balance in each of its channels, which never limits a payment.
const PAYER_MSAT: f64 = 1e11;

/// How the inbound liquidity is distributed among the front nodes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Liquidity {
    /// Each node has the average, give or take a tenth.
    Even,
    /// Each node has half as much as the next larger one, give or take a tenth.
    Skewed,
}

/// A public channel. Each array has one value for each end.
#[derive(Clone, Copy, Debug)]
pub(super) struct PublicChannel {
    pub(super) nodes: [usize; 2],
    /// What each end can send. The payer knows only the sum.
    pub(super) balances_msat: [u64; 2],
    pub(super) fees_ppm: [u32; 2],
}

/// What a replica knows about a front node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FrontNode {
    /// The inbound liquidity of its public channels.
    pub(super) public_msat: u64,
    /// The peer that provides most of the public liquidity.
    pub(super) main_peer: usize,
}

/// A network and one payment on it.
#[derive(Clone, Debug, Default)]
pub(super) struct Network {
    /// The public channels. A channel's index is its scid.
    pub(super) channels: Vec<PublicChannel>,
    pub(super) front_nodes: Vec<FrontNode>,
    pub(super) payer: usize,
    pub(super) amount_msat: u64,
    /// The amount in percent of all front nodes' public liquidity.
    pub(super) amount_percent: f64,
    /// The front node that is down in the scenarios that lose one.
    pub(super) lost_node: usize,
}

impl Network {
    /// Generates the network of a scenario's payment with this number.
    pub(super) fn generate(front_nodes: usize, liquidity: Liquidity, number: u32) -> Self {
        let seed = (front_nodes as u64) << 40 | (liquidity as u64) << 32 | u64::from(number);
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut network = Self { payer: front_nodes + ROUTING_NODES, ..Self::default() };
        network.add_routing_nodes(rng, front_nodes);
        let two_peers = |rng: &mut StdRng| {
            let peers = index::sample(rng, ROUTING_NODES, 2);
            [0, 1].map(|at| front_nodes + peers.index(at))
        };
        for peer in two_peers(rng) {
            network.add_channel(rng, [network.payer, peer], PAYER_MSAT, 1.0);
        }
        let ratio: f64 = match liquidity {
            Liquidity::Even => 1.0,
            Liquidity::Skewed => 0.5,
        };
        let mut weights: Vec<_> = (0..).take(front_nodes).map(|rank| ratio.powi(rank)).collect();
        weights.shuffle(rng);
        let unit_msat = NODE_MSAT * front_nodes as f64 / weights.iter().sum::<f64>();
        for weight in weights {
            let (peers, factor): (_, f64) = (two_peers(rng), rng.random_range(0.9..1.1));
            network.add_front_node(rng, peers, weight * unit_msat * factor);
        }
        let reachable_msat: u64 = network.front_nodes.iter().map(|node| node.public_msat).sum();
        network.amount_percent = 100_f64.powf(rng.random());
        network.amount_msat = (reachable_msat as f64 * network.amount_percent / 100.0) as u64;
        network.lost_node = rng.random_range(0..front_nodes);
        network
    }

    /// Connects the routing nodes in a ring, and each one to another random one.
    fn add_routing_nodes(&mut self, rng: &mut StdRng, first: usize) {
        for from in 0..ROUTING_NODES {
            for distance in [1, rng.random_range(2..ROUTING_NODES - 1)] {
                let nodes = [from, (from + distance) % ROUTING_NODES].map(|node| first + node);
                let (capacity_msat, share) = (rng.random_range(1e10..5e10), rng.random());
                self.add_channel(rng, nodes, capacity_msat, share);
            }
        }
    }

    /// Adds a node with two public channels. One node in three has most of its liquidity on a private channel.
    fn add_front_node(&mut self, rng: &mut StdRng, peers: [usize; 2], inbound_msat: f64) {
        let private_share: f64 = if rng.random_ratio(1, 3) { rng.random_range(0.5..0.9) } else { 0.0 };
        let main_share: f64 = rng.random_range(0.5..0.9);
        let mut node = FrontNode { public_msat: 0, main_peer: peers[0] };
        for (peer, share) in peers.into_iter().zip([main_share, 1.0 - main_share]) {
            let peer_share: f64 = rng.random_range(0.2..1.0);
            let capacity_msat = inbound_msat * (1.0 - private_share) * share / peer_share;
            node.public_msat +=
                self.add_channel(rng, [peer, self.front_nodes.len()], capacity_msat, peer_share);
        }
        self.front_nodes.push(node);
    }

    /// Adds a channel whose first node has this share of the capacity, and returns that node's balance.
    fn add_channel(&mut self, rng: &mut StdRng, nodes: [usize; 2], capacity_msat: f64, share: f64) -> u64 {
        let balances_msat = [share, 1.0 - share].map(|share| (capacity_msat * share / 1e3) as u64 * 1_000);
        let fees_ppm = [(); 2].map(|()| rng.random_range(1..=500));
        self.channels.push(PublicChannel { nodes, balances_msat, fees_ppm });
        balances_msat[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_payer_is_no_peer_of_a_front_node_and_the_amount_is_within_the_liquidity() {
        for number in 0..50 {
            let network = Network::generate(8, Liquidity::Skewed, number);
            let own = network.channels.iter().filter(|channel| channel.nodes.contains(&network.payer));
            assert!(own.flat_map(|channel| channel.nodes).all(|node| node >= 8));
            let reachable_msat = network.front_nodes.iter().map(|node| node.public_msat).sum();
            assert!((1..=reachable_msat).contains(&network.amount_msat));
            assert_eq!(network.amount_msat, Network::generate(8, Liquidity::Skewed, number).amount_msat);
        }
    }
}
