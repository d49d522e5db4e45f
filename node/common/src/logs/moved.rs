//! The module paths of version 0.6.0, which log filters may still name.

/// Each moved module that logs: its former path and its current path.
const MOVED: &[(&str, &str)] = &[
    ("muxd::api", "muxd_replica::api"),
    ("muxd::link", "muxd_replica::link"),
    ("muxd::lnd", "muxd_front_node"),
    ("muxd::proxy", "muxd_proxy"),
];

/// The current targets that select what `target` selected before the modules moved. Targets match by prefix.
pub(super) fn current_targets(target: &str) -> Vec<String> {
    let containing = MOVED.iter().filter_map(|(old, new)| Some((target.strip_prefix(old)?, new)));
    let closest = containing.min_by_key(|(rest, _)| rest.len()).map(|(rest, new)| format!("{new}{rest}"));
    let contained = MOVED.iter().filter(|(old, new)| old.starts_with(target) && !new.starts_with(target));
    closest.into_iter().chain(contained.map(|(_, new)| (*new).to_owned())).collect()
}
