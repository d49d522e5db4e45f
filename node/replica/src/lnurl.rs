//! Lightning addresses and LNURL-pay: payers type `shop@pay.example`, their wallets ask here for an invoice.
//!
//! LUD-06 (pay), LUD-16 (addresses), LUD-09 (what is shown after the payment), LUD-12 (comments); the texts are at
//! <https://github.com/lnurl/luds>.
//!
//! Every replica serves it, and needs no quorum: the invoices are stateless, so that a stranger's request costs a signature and
//! leaves nothing behind. Only a comment or a tag has to be kept for the payee, and its invoice is stored; there may be fewer of
//! those.
//!
//! * [`Payees`]: who can be paid, and how a wallet hears of it. Pure.
//! * [`Addresses`]: which address an invoice was made for.
//! * [`router`]: the pages. What they need of a replica is an [`Issuer`].

mod addresses;
mod code;
mod pages;
mod payees;
mod rate;

pub use addresses::Addresses;
pub use code::{code_of_address, lnurl_of, url_of_address};
pub use pages::{Issuer, NotIssued, Order, router};
pub use payees::{COMMENT_MAX, NoPayee, Payee, Payees, SUCCESS_CHARS_MAX};
