//! The rules of the state machine, one test each, through its public interface.

#![allow(clippy::unwrap_used)]

#[path = "machine_rules/archive.rs"]
mod archive;
#[path = "machine_rules/channels.rs"]
mod channels;
#[path = "machine_rules/clients.rs"]
mod clients;
#[path = "machine_rules/commitments.rs"]
mod commitments;
#[path = "machine_rules/finals.rs"]
mod finals;
#[path = "machine_rules/front_nodes.rs"]
mod front_nodes;
#[path = "machine_rules/heights.rs"]
mod heights;
#[path = "machine_rules/in_doubt.rs"]
mod in_doubt;
#[path = "machine_rules/invoices.rs"]
mod invoices;
#[path = "machine_rules/log.rs"]
mod log;
#[path = "machine_rules/offers.rs"]
mod offers;
#[path = "machine_rules/old_heights.rs"]
mod old_heights;
#[path = "machine_rules/pages.rs"]
mod pages;
#[path = "machine_rules/payment.rs"]
mod payment;
#[path = "machine_rules/preconditions.rs"]
mod preconditions;
#[path = "machine_rules/restoring.rs"]
mod restoring;
#[path = "machine_rules/retention.rs"]
mod retention;
#[path = "machine_rules/sessions.rs"]
mod sessions;
#[path = "machine_rules/settle.rs"]
mod settle;
#[path = "machine_rules/settle_index.rs"]
mod settle_index;
#[path = "machine_support/mod.rs"]
mod support;
#[path = "machine_rules/unpaid_archive.rs"]
mod unpaid_archive;
