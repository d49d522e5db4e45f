//! Tests of the stateless HTLC validation from the payer's point of view. They build real onions for the route from the
//! front node to the virtual node, and decode failures as the payer does, including the front node's encryption layer.

mod accepted;
mod amounts;
mod answers;
mod onions;
mod world;
