//! What strangers and receivers meet: Lightning addresses and webhooks.

use super::sections::Config;
use crate::lnurl::Payees;
use muxd_common::config::Files;
use muxd_common::config::Problem;
use std::ops::RangeInclusive;

/// From what shows that somebody is gone to what nobody waits for.
const GIVE_UP_AFTER_SECS: RangeInclusive<u64> = 60..=30 * 24 * 3_600;

impl Config {
    /// Who can be paid under a Lightning address.
    pub(crate) fn payees(&self) -> Payees {
        Payees::of(&self.lnurl).0
    }

    pub(super) fn check_outside(&self, problems: &mut Vec<Problem>, files: &mut Files) {
        let secs = self.webhooks.give_up_after_secs;
        if !GIVE_UP_AFTER_SECS.contains(&secs) {
            let remedy = "use 1min to 30 days; 3 days is the default";
            problems.push(Problem::new(
                "webhooks.give_up_after_secs",
                format!("{secs} seconds are out of range"),
                remedy,
            ));
        }
        if let Some(path) = &self.webhooks.tls_ca {
            files.certificates("webhooks.tls_ca", path);
        }
        let (_, wrong) = Payees::of(&self.lnurl);
        problems.extend(
            wrong.into_iter().map(|one| Problem::new(format!("lnurl.{}", one.key), one.wrong, one.remedy)),
        );
    }

    pub(super) fn doubt_outside(&self, warnings: &mut Vec<Problem>) {
        let lnurl = &self.lnurl;
        if lnurl.domain.trim().is_empty() && !lnurl.names.is_empty() {
            let remedy = "write what stands behind the @, as in \"pay.example\"";
            warnings.push(Problem::new("lnurl.domain", "it is empty: the names are not served", remedy));
        } else if !lnurl.domain.trim().is_empty() && lnurl.names.is_empty() {
            let remedy = "add a block [[lnurl.names]] for each name";
            warnings.push(Problem::new("lnurl.names", "there are none: nothing is served", remedy));
        }
    }
}
