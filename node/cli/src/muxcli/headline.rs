//! Formats the headlines of `muxcli status` and `muxcli doctor`.

use mux_proto::mux::v1::{GetOverviewResponse, Headline};
use serde_json::{Value, json};

/// Returns rows for [`super::output::pairs`].
pub(super) fn rows(overview: &GetOverviewResponse) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    for (name, headline) in [("Receiving", &overview.receiving), ("Sending", &overview.sending)] {
        rows.extend(headline.iter().map(|Headline { state, text }| (name, format!("{state}: {text}"))));
    }
    rows
}

pub(super) fn to_json(headline: Option<&Headline>) -> Value {
    headline.map_or(Value::Null, |Headline { state, text }| json!({ "state": state, "text": text }))
}
