use crate::payer::PaymentDefect;
use crate::sim::swarm::PaymentMix;
use rand::RngExt as _;
use rand::rngs::StdRng;

/// A kind of simulated payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PaymentKind {
    /// A valid payment of a stored invoice, in this many parts.
    Pay(usize),
    /// A valid payment in this many parts, which the application may delay or cancel.
    TwoPhase(usize),
    /// A payment of a stateless invoice, in this many parts.
    Stateless(usize),
    /// A payment over blinded paths, in this many parts. It may be invalid or repeated.
    Blinded(usize),
    /// A payment of more than the invoice amount.
    Overpaid,
    /// Two concurrent payments of one invoice.
    Twice,
    /// A second payment of an invoice that is already paid.
    Again,
    /// An invalid payment that does not match its invoice, such as a probe.
    Probe(PaymentDefect),
    /// A payment of an expired invoice.
    Expired,
    /// A payment whose invoice is cancelled while it is in flight.
    Canceled,
    /// A forwarded payment that is not for the virtual node.
    Forward,
    /// A payment of a hold invoice, in this many parts.
    Held(usize),
    /// A payment of an invoice with an application-chosen preimage, in this many parts.
    Given(usize),
}

const PROBES: [PaymentDefect; 8] = [
    PaymentDefect::UnknownHash,
    PaymentDefect::WrongSecret,
    PaymentDefect::TooLittle,
    PaymentDefect::TooMuch,
    PaymentDefect::Underfunded,
    PaymentDefect::TooSoon,
    PaymentDefect::Canceled,
    PaymentDefect::Incomplete,
];

impl PaymentKind {
    /// Draws a kind according to the weights in `mix`.
    pub(super) fn draw(mix: &PaymentMix, rng: &mut StdRng) -> Self {
        let parts = rng.random_range(2..=4);
        let again = if rng.random_bool(0.5) { Self::Twice } else { Self::Again };
        let weighted = [
            (mix.single, Self::Pay(1)),
            (mix.multi_part, Self::Pay(parts)),
            (mix.two_phase, Self::TwoPhase(parts - 1)),
            (mix.stateless, Self::Stateless(parts - 1)),
            (mix.stateless, Self::Blinded(parts - 1)),
            (mix.overpaid, Self::Overpaid),
            (mix.duplicate, again),
            (mix.probe, Self::Probe(PROBES[rng.random_range(0..PROBES.len())])),
            (mix.abandoned, Self::Probe(PaymentDefect::Incomplete)),
            (mix.expired, Self::Expired),
            (mix.cancelled, Self::Canceled),
            (mix.forward, Self::Forward),
            (mix.held, Self::Held(parts - 1)),
            (mix.given, Self::Given(parts - 1)),
        ];
        let all: u32 = weighted.iter().map(|(weight, _)| weight).sum();
        let mut left = rng.random_range(0..all.max(1));
        for (weight, kind) in weighted {
            if left < weight {
                return kind;
            }
            left -= weight;
        }
        Self::Pay(1)
    }

    /// Returns whether all calls on the invoice are recorded in the history, and the application may settle or cancel
    /// it freely.
    pub(super) fn has_history(self) -> bool {
        matches!(self, Self::TwoPhase(_) | Self::Twice | Self::Canceled)
    }
}
