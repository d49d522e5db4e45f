//! The commands for outgoing payments in a fixture's log.

use mux_raft::machine::command::CommandExtension;
use mux_raft::machine::sending::*;
use mux_raft::machine::{Command, State};
use mux_raft::types::{Msat, Preimage};

/// Returns every kind of command. One payment succeeds at its second attempt, one is over budget, one is resolved, and
/// a canceled one stays in flight. The payee of an adopted one settles only a part.
pub(crate) fn commands_of_sending(state: &State) -> Vec<Command> {
    let node = state.cluster.front_nodes().next().unwrap().node;
    let (hash, tag) = (|number| Preimage([number; 32]).payment_hash(), |number| AttemptTag([number; 16]));
    let request =
        |number| AttemptRequest { node, tag: tag(number), expires_at_ms: 1, timeout_s: 2, fence_ms: 3 };
    let payment = |number, amount_msat| NewPayment {
        hash: hash(number),
        id: tag(number),
        root_key: 77,
        order: PaymentOrder { payment_request: "lnbcrt1".into(), options: vec![4] },
        amount_msat: Msat(amount_msat),
        fee_limit_msat: Msat(50),
        timeout_ms: 60_000,
    };
    let start = |number, msat| SendingCommand::Start {
        payment: payment(number, msat),
        follows: 0,
        attempt: Ok(request(number)),
    };
    let failure = |reason| Failure::new(reason, "why");
    let paid = Success { preimage: Preimage([1; 32]), fee_msat: Msat(7), htlcs: vec![5], is_foreign: false };
    let limits = BudgetLimits {
        payment_max_msat: Msat(2_000),
        day_max_msat: Msat(9_000),
        fee_base_msat: Msat(20),
        fee_ppm: 1_000,
    };
    let commands = [
        SendingCommand::SetBudget { root_key: 77, name: "shop".into(), limits },
        start(1, 1_000),
        SendingCommand::EndAttempt {
            hash: hash(1),
            tag: tag(1),
            outcome: Outcome::Failed(failure(FailureReason::Canceled)),
            next: Some(request(9)),
        },
        SendingCommand::EndAttempt {
            hash: hash(1),
            tag: tag(9),
            outcome: Outcome::Succeeded(paid),
            next: None,
        },
        start(2, 3_000),
        start(3, 1_000),
        SendingCommand::Resolve {
            hash: hash(3),
            tag: tag(3),
            outcome: Outcome::Failed(failure(FailureReason::Resolved)),
        },
        start(4, 1_000),
        SendingCommand::NoteSeen { hash: hash(4), tag: tag(4) },
        SendingCommand::Cancel { hash: hash(4), id: tag(4) },
        SendingCommand::Start {
            payment: payment(5, 1),
            follows: 0,
            attempt: Err(failure(FailureReason::NoRoute)),
        },
        SendingCommand::Adopt { payment: payment(6, 1), node },
        SendingCommand::Reconcile,
        SendingCommand::AdoptForeign { payment: payment(7, 1), node },
        SendingCommand::SetExclusive { node, is_exclusive: true },
        SendingCommand::NoteDeclined { root_key: 77, hashes: [(&hash(8)).into()].into() },
    ];
    let commands = commands.into_iter().map(|command| Command::Sending(Box::new(command)));
    commands.chain([partly_settled(7)]).collect()
}

fn partly_settled(number: u8) -> Command {
    let (preimage, tag) = (Preimage([number; 32]), AttemptTag([number; 16]));
    let hash = preimage.payment_hash();
    let outcome =
        Outcome::Succeeded(Success { preimage, fee_msat: Msat(7), htlcs: vec![5], is_foreign: true });
    let mut extension = CommandExtension::default();
    extension.sent_msat = Some(Msat(0));
    extension.settled_at_ms = Some(1);
    Command::Sending(Box::new(SendingCommand::EndAttempt { hash, tag, outcome, next: None }))
        .with_extension(extension)
}
