//! Asks strangers' servers how to pay them. Nothing here moves money, and the caller checks what comes back.
//!
//! * [`bip353`]: the payment instructions in DNS. [`lnurl_pay`]: the invoices of Lightning addresses and LNURLs.

pub mod bip353;
pub mod lnurl_pay;
