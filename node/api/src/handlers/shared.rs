//! What the APIs and the alarms share. It uses none of them.
//!
//! * `context` reads the state and submits commands. `error`, `view` and `pages` convert the results.
//! * `add_invoice`, `settle_invoice`, `hints`, `offers`, `payments` and `events` are operations of several APIs.
//! * `replicas`, `relay`, `old_node` and `proxies` call the other replicas, the front nodes and their proxies.
//! * `alarm_history`, `cluster_events` and `lnd_state` are the data that the layers above keep in the context.

pub(super) mod add_invoice;
pub(super) mod alarm_history;
pub(super) mod availability;
pub(super) mod cluster_events;
pub(super) mod context;
mod credentials;
mod dates;
pub(super) mod error;
pub(super) mod events;
pub(super) mod guarantees;
pub(super) mod hints;
pub(super) mod identifiers;
pub(super) mod last_backup;
pub(super) mod left_nodes;
pub(super) mod lnd_state;
pub(super) mod offers;
pub(super) mod old_node;
pub(crate) mod pages;
pub(super) mod payment_events;
pub(super) mod payments;
pub(super) mod proxies;
pub(super) mod relay;
pub(super) mod replicas;
pub(super) mod restore_gaps;
pub(super) mod settle_invoice;
mod shared_lookup;
mod subscription;
pub(super) mod view;

pub(crate) type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;
