//! `muxcli settings`.

use super::args::SettingsArgs;
use super::connect::{Client, ClusterApi, DefinitionApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{json, note, pairs};
use super::sending::explain_denial;
use mux_proto::mux::v1::{
    ClusterDefinition, GetDefinitionRequest, GetStatusRequest, ReplicaZone, SetWebhookNetworksRequest,
    Settings, UpdateDefinitionRequest, UpdateSettingsRequest,
};
use serde_json::{Value, json as value};

pub(super) async fn run(
    client: &mut Client,
    changes: &SettingsArgs,
    as_json: bool,
) -> Result<String, Failure> {
    let definition = change_definition(client, changes).await?;
    let settings = if changes.is_empty() {
        client.call(CallEffect::Reads, GetStatusRequest {}, ClusterApi::get_status).await?.settings
    } else {
        let settings = Some(Settings {
            auto_settle: changes.auto_settle,
            margin_blocks: changes.margin_blocks,
            mpp_timeout_ms: changes.mpp_timeout_ms,
            accept_timeout_ms: changes.accept_timeout_ms,
            max_parts_per_set: changes.max_parts_per_set,
            max_held_per_channel: changes.max_held_per_channel,
            keep_finished_ms: changes.keep_finished.map(|keep| keep.ms),
            lnd_settled_at_decision: changes.lnd_settled_at_decision,
            internal_payments: changes.internal_payments,
        });
        client
            .call(CallEffect::Idempotent, UpdateSettingsRequest { settings }, ClusterApi::update_settings)
            .await?
            .settings
    };
    let settings = settings.unwrap_or_default();
    if !as_json {
        return Ok(to_text(&settings, definition.as_ref()));
    }
    let mut shown = to_json(&settings);
    if let Some(definition) = definition {
        let zones = definition.zones.into_iter().map(|one| (one.replica_id.to_string(), one.zone));
        shown["zones"] = zones.collect();
        shown["lnurl_domain"] = definition.lnurl_domain.into();
        shown["webhooks_allow"] = definition.webhook_networks.into();
        shown["configured_keys"] = definition.configured_keys.into();
    }
    Ok(json(&shown))
}

/// Returns the definition after the changes, or `None` if the macaroon may not read it.
async fn change_definition(
    client: &mut Client,
    changes: &SettingsArgs,
) -> Result<Option<ClusterDefinition>, Failure> {
    let is_none = |text: &str| text.trim().is_empty() || text.trim().eq_ignore_ascii_case("none");
    let read = client.call(CallEffect::Reads, GetDefinitionRequest {}, DefinitionApi::get_definition).await;
    let mut definition = match read {
        Err(Failure::Refused(_)) => None,
        read => Some(read?),
    };
    if !changes.webhooks_allow.is_empty() {
        let networks = changes.webhooks_allow.iter().filter(|text| !is_none(text)).cloned().collect();
        let request = client.budget_admin_request(SetWebhookNetworksRequest { networks })?;
        let answer = client.definitions().set_webhook_networks(request).await;
        let changed = answer.map_err(explain_denial).map_err(Failure::of_write)?.into_inner();
        let former = definition.iter().flat_map(|former| &former.webhook_networks);
        for network in former.filter(|network| !changed.webhook_networks.contains(network)) {
            note(&format!(
                "note: {network} was removed from webhooks_allow, because the flag replaces the whole list"
            ));
        }
        definition = Some(changed);
    }
    if changes.lnurl_domain.is_some() || !changes.zone.is_empty() {
        let zones = changes.zone.iter().cloned().map(|(replica_id, zone)| ReplicaZone { replica_id, zone });
        let request = UpdateDefinitionRequest {
            lnurl_domain: changes
                .lnurl_domain
                .clone()
                .map(|text| if is_none(&text) { String::new() } else { text }),
            zones: zones.collect(),
        };
        definition =
            Some(client.call(CallEffect::Idempotent, request, DefinitionApi::update_definition).await?);
    }
    Ok(definition)
}

fn definition_rows(definition: &ClusterDefinition) -> [(&'static str, String); 3] {
    let zones: Vec<_> =
        definition.zones.iter().map(|one| format!("{}={}", one.replica_id, one.zone)).collect();
    let row = |name, key: &str, value: &str| {
        let is_configured = definition.configured_keys.iter().any(|configured| configured == key);
        let source = if is_configured { " (set in muxd.toml)" } else { "" };
        (name, format!("{}{source}", if value.is_empty() { "none" } else { value }))
    };
    [
        row("lnurl_domain", "lnurl.domain", &definition.lnurl_domain),
        row("webhooks_allow", "webhooks.allow", &definition.webhook_networks.join(",")),
        row("zones", "cluster.zones", &zones.join(" ")),
    ]
}

fn to_text(settings: &Settings, definition: Option<&ClusterDefinition>) -> String {
    let rows = [
        ("auto_settle", settings.auto_settle().to_string()),
        ("margin_blocks", settings.margin_blocks().to_string()),
        ("mpp_timeout", format!("{} ms", settings.mpp_timeout_ms())),
        ("accept_timeout", format!("{} ms", settings.accept_timeout_ms())),
        ("max_parts_per_set", settings.max_parts_per_set().to_string()),
        ("max_held_per_channel", settings.max_held_per_channel().to_string()),
        ("keep_finished", keep_text(settings.keep_finished_ms())),
        ("lnd_settled_at_decision", settings.lnd_settled_at_decision().to_string()),
        ("internal_payments", settings.internal_payments().to_string()),
    ];
    pairs(rows.into_iter().chain(definition.into_iter().flat_map(definition_rows)))
}

fn keep_text(keep_ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    match keep_ms {
        0 => "forever".to_owned(),
        ms if ms.is_multiple_of(DAY_MS) => format!("{} days", ms / DAY_MS),
        ms => format!("{ms} ms"),
    }
}

pub(super) fn to_json(settings: &Settings) -> Value {
    value!({
        "auto_settle": settings.auto_settle,
        "margin_blocks": settings.margin_blocks,
        "mpp_timeout_ms": settings.mpp_timeout_ms,
        "accept_timeout_ms": settings.accept_timeout_ms,
        "max_parts_per_set": settings.max_parts_per_set,
        "max_held_per_channel": settings.max_held_per_channel,
        "keep_finished_ms": settings.keep_finished_ms,
        "lnd_settled_at_decision": settings.lnd_settled_at_decision,
        "internal_payments": settings.internal_payments,
    })
}
