//! What a link asks of its front node beside the interceptor stream.
//!
//! * `watch`: whether LND is there, its tip (`tips`) and its channels.
//! * `vet`: whether HTLCs that it offered are there at all; `finals`: how they ended; `claims`: who took them on chain.
//! * `rescue`: closes a channel, so that LND claims on chain.

pub(super) mod claims;
pub(super) mod finals;
pub(super) mod rescue;
mod tips;
pub(super) mod vet;
pub(super) mod watch;
