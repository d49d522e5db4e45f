//! The releases of LND and Core Lightning on which the guarantees are tested.

use super::gate::CLN_PREFIX;

/// The newest comes first. A test compares both lists with the table of backends in `docs/promises.md`.
const LND: [&str; 2] = ["0.21.2", "0.20.2"];
const CLN: [&str; 2] = ["26.06.6", "25.09.3"];

/// Describes a `version` from `GetInfo` if it is newer than every tested release.
#[doc(hidden)]
#[must_use]
pub fn untested_version(version: &str) -> Option<String> {
    let (name, version, newest) = match version.strip_prefix(CLN_PREFIX) {
        Some(version) => (CLN_PREFIX, version, CLN[0]),
        None => ("LND ", version, LND[0]),
    };
    let release = release_of(version);
    (numbers(release) > numbers(newest))
        .then(|| format!("{name}{release}, which is newer than the newest tested version, {newest}"))
}

/// Returns the numbers at the start of a text such as `0.21.2-beta commit=…` or `v26.06rc1`.
fn release_of(version: &str) -> &str {
    let mut parts = version.trim_start_matches('v').split(|sign: char| !sign.is_ascii_digit() && sign != '.');
    parts.next().unwrap_or_default()
}

fn numbers(release: &str) -> Vec<u32> {
    release.split('.').map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tested_versions_are_those_in_the_manuals_table_of_backends() {
        let page = include_str!("../../../docs/promises.md");
        let header = page.lines().find(|line| line.starts_with("| guarantee | LND")).unwrap();
        for (name, tested) in [("LND", LND), ("CLN", CLN)] {
            let columns = header.split('|').filter(|column| column.trim_start().starts_with(name));
            let words = columns.flat_map(|column| column.split(' ').map(release_of));
            assert_eq!(words.filter(|release| !release.is_empty()).collect::<Vec<_>>(), tested);
            assert!(tested.iter().all(|release| numbers(release) <= numbers(tested[0])));
        }
    }

    #[test]
    fn only_a_version_after_the_newest_tested_one_is_described() {
        for (version, described) in [
            (format!("{}-beta commit=v9.9.9", LND[0]), None),
            ("0.20.9-beta".to_owned(), None),
            ("0.100.0-beta.rc1".to_owned(), Some("LND 0.100.0")),
            (format!("{CLN_PREFIX}v{}-modded", CLN[0]), None),
            (format!("{CLN_PREFIX}26.06rc9"), None),
            (format!("{CLN_PREFIX}v40.03 with mux-cln-plugin 0.7.0"), Some("Core Lightning 40.03")),
            (String::new(), None),
        ] {
            let text = untested_version(&version);
            assert_eq!(text.as_deref().and_then(|text| text.split(',').next()), described, "{version}");
        }
    }
}
