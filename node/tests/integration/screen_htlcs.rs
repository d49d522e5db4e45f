//! The stateless screening, seen from the payer's end: real onions over [front node → virtual node], and
//! failures decoded by the payer with the front node's layer on them.

mod amounts;
mod answers;
mod offers;
mod onions;
mod released_api;
mod world;
