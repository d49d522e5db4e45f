//! The reference and the metadata of an invoice or a payment.

use clap::Args;
use std::collections::{BTreeMap, HashMap};

/// Your own data, which the payer or payee does not see.
#[derive(Debug, Args)]
pub struct AnnotationArgs {
    /// Your own id, such as an order number. The other side does not see it.
    #[arg(long, value_name = "TEXT")]
    pub reference: Option<String>,
    /// Your own data, which the other side does not see. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_entry)]
    pub metadata: Vec<(String, String)>,
}

fn parse_entry(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("write it as KEY=VALUE, such as customer=17")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Returns metadata as one line, in the order of its keys.
pub(super) fn metadata_text(metadata: &HashMap<String, String>) -> String {
    let sorted = BTreeMap::from_iter(metadata);
    Vec::from_iter(sorted.iter().map(|(key, value)| format!("{key}={value}"))).join(", ")
}
