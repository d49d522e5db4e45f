//! The schedule of the Helm chart's backups.

use std::collections::BTreeSet;

/// Names a file with the CronJob's schedule, so that changing the schedule restarts no replica.
const CHART_VARIABLE: &str = "MUXD_BACKUP_SCHEDULE_FILE";

const DAY_MINUTES: u64 = 24 * 60;

/// Returns the longest time between two scheduled backups, if there is a schedule that is the same every day.
pub(in crate::handlers::alarms) async fn interval_ms() -> Option<u64> {
    let schedule = tokio::fs::read_to_string(std::env::var_os(CHART_VARIABLE)?).await.ok()?;
    Some(longest_gap_minutes(&schedule)? * 60_000)
}

fn longest_gap_minutes(schedule: &str) -> Option<u64> {
    let (minutes, hours) = match schedule.split_whitespace().collect::<Vec<_>>()[..] {
        ["@hourly"] => ("0", "*"),
        [minutes, hours, "*" | "?", "*", "*" | "?"] => (minutes, hours),
        _ => return None,
    };
    let (minutes, hours) = (values(minutes, 59)?, values(hours, 23)?);
    let mut times: Vec<_> =
        hours.iter().flat_map(|hour| minutes.iter().map(move |minute| 60 * hour + minute)).collect();
    times.push(times.first()? + DAY_MINUTES);
    times.iter().zip(&times[1..]).map(|(one, next)| next - one).max()
}

/// Expands a cron field such as `5,20-40/10`.
fn values(field: &str, max: u64) -> Option<BTreeSet<u64>> {
    let mut all = BTreeSet::new();
    for part in field.split(',') {
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (first.parse().ok()?, last.parse().ok()?),
            None if range == "*" => (0, max),
            None if range == part => (range.parse().ok()?, range.parse().ok()?),
            None => (range.parse().ok()?, max),
        };
        all.extend((first..=max.min(last)).step_by(step.parse().ok().filter(|step| *step > 0)?));
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_is_the_longest_gap_of_a_day() {
        for (schedule, minutes) in [
            ("17 * * * *", 60),
            ("@hourly\n", 60),
            ("* * * * *", 1),
            ("*/25 * * * *", 25),
            ("5/20 * ? * *", 20),
            ("0,30 8-18/2 * * *", 810),
            ("0 3 * * *", 1_440),
        ] {
            assert_eq!(longest_gap_minutes(schedule), Some(minutes), "{schedule}");
        }
        for schedule in ["", "@daily", "0 * * * 1-5", "*/0 * * * *", "60 * * * *", "x * * * *"] {
            assert_eq!(longest_gap_minutes(schedule), None, "{schedule}");
        }
    }
}
