//! The cluster's BOLT 12 offers: `create` adds one, `registry` lists and disables them, and `issue` creates their invoices.

pub(crate) mod create;
mod issue;
pub(crate) mod registry;
mod view;
