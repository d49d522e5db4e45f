//! Validation of the sections for external services: Lightning addresses and webhooks.

use super::sections::Config;
use muxd_common::config::FileChecker;
use muxd_common::config::Problem;
use muxd_replica::lnurl::Payees;
use std::ops::RangeInclusive;

/// Allowed retry periods for a webhook delivery, in seconds. A shorter period would dead-letter events during a brief
/// outage of the receiver, and a longer one is not useful.
const GIVE_UP_AFTER_SECS: RangeInclusive<u64> = 60..=30 * 24 * 3_600;

impl Config {
    pub fn payees(&self) -> Payees {
        Payees::of(&self.lnurl).0
    }

    pub(super) fn check_external(&self, problems: &mut Vec<Problem>, files: &mut FileChecker) {
        let secs = self.webhooks.give_up_after_secs;
        if !GIVE_UP_AFTER_SECS.contains(&secs) {
            let remedy = "use 1min to 30 days; 3 days is the default";
            let wrong = format!("{secs} seconds is out of range");
            problems.push(Problem::new("webhooks.give_up_after_secs", wrong, remedy));
        }
        if let Some(path) = &self.webhooks.tls_ca {
            files.certificates("webhooks.tls_ca", path);
        }
        let (_, wrong) = Payees::of(&self.lnurl);
        problems.extend(
            wrong.into_iter().map(|one| Problem::new(format!("lnurl.{}", one.key), one.wrong, one.remedy)),
        );
    }

    pub(super) fn warn_external(&self, warnings: &mut Vec<Problem>) {
        let lnurl = &self.lnurl;
        if lnurl.domain.trim().is_empty() && !lnurl.names.is_empty() {
            let remedy = "set the domain that follows the @, as in \"pay.example\"";
            let wrong =
                "the domain is empty, so no Lightning address is served unless `muxcli settings` shows one";
            warnings.push(Problem::new("lnurl.domain", wrong, remedy));
        }
    }
}
