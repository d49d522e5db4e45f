//! Lightning addresses and LNURL-pay. A payer enters `shop@pay.example`, and their wallet requests an invoice from
//! these endpoints.
//!
//! Implements LUD-06 (pay), LUD-16 (addresses), LUD-09 (success actions), LUD-12 (comments) and LUD-21 (verify);
//! see <https://github.com/lnurl/luds>.
//!
//! Every replica serves the endpoints without a quorum. The invoices are stateless, so an anonymous request costs one
//! signature and stores nothing. Only an invoice with a comment or a tag is stored, and those requests have a lower
//! rate limit.
//!
//! * [`Payees`]: the configured addresses and their LNURL responses. Performs no I/O.
//! * [`Addresses`]: finds the address that an invoice was created for.
//! * [`AddressDirectory`]: keeps both up to date with the addresses that are added at run time.
//! * [`router`]: the HTTP endpoints, which create invoices through an [`Issuer`].

mod addresses;
mod code;
mod directory;
mod endpoints;

pub use crate::config::payees::{COMMENT_MAX, Payee, PayeeConfigError, Payees, SUCCESS_CHARS_MAX};
pub use addresses::Addresses;
pub use code::{code_of_address, lnurl_of, url_of_address};
pub use directory::AddressDirectory;
pub use endpoints::{InvoiceRequest, IssueError, Issuer, router};
