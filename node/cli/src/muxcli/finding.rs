//! Formats a finding for `muxcli status` and `muxcli doctor`.

use muxd_api::handlers::alarms::{Finding, Severity};
use muxd_common::input::shown;
use serde_json::{Value, json};

pub(super) fn to_text(finding: &Finding) -> String {
    let level = if finding.alarm.expected { "expected" } else { finding.severity.name() };
    text_after(&format!("{} {}", level.to_uppercase(), finding.alarm.name), finding)
}

pub(super) fn text_after(heading: &str, finding: &Finding) -> String {
    let alarm = &finding.alarm;
    let mut text =
        format!("\n{heading}: {}\n    -> {}\n", shown::line(&alarm.summary), shown::line(&alarm.remedy));
    if !alarm.detail.is_empty() {
        text.push_str(&format!("    Detail: {}\n", shown::line(&alarm.detail)));
    }
    text
}

pub(super) fn to_json(finding: &Finding) -> Value {
    let alarm = &finding.alarm;
    json!({
        "name": alarm.name,
        "severity": finding.severity.name(),
        "critical": finding.severity == Severity::Critical,
        "expected": alarm.expected,
        "areas": alarm.areas,
        "subject": alarm.subject,
        "summary": alarm.summary,
        "remedy": alarm.remedy,
        "detail": alarm.detail,
    })
}
