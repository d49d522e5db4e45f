//! Checks that the replica's modules have no dependency cycles. Between crates, the compiler already enforces this.

use std::path::{Path, PathBuf};

/// The top-level modules of `muxd-replica`. Each may use only those before it.
const LAYERS: [&str; 22] = [
    "fault",
    "founding_order",
    "grpc_timeout",
    "ip_network",
    "rpc",
    "audit",
    "shutdown",
    "config",
    "macaroon",
    "telemetry",
    "lnurl",
    "webhook",
    "wiring",
    "zones",
    "kubernetes",
    "link",
    "sending",
    "rest",
    "api",
    "server",
    "init",
    "restore",
];

fn sources(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] }).collect()
}

fn layer(module: &str) -> usize {
    let module = if module == "NodeWiring" { "wiring" } else { module };
    LAYERS.iter().position(|layer| *layer == module).unwrap_or_else(|| panic!("add `{module}` to LAYERS"))
}

#[test]
fn no_module_of_the_replica_depends_on_a_higher_one() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("replica/src");
    let mut dependencies = 0;
    for path in sources(&root) {
        let file = path.strip_prefix(&root).unwrap().to_str().unwrap();
        if !file.ends_with(".rs") || file == "lib.rs" || file.contains("tests") {
            continue;
        }
        let own = layer(file.split(['/', '.']).next().unwrap());
        let source = std::fs::read_to_string(&path).unwrap();
        let code = source.split("mod tests {").next().unwrap();
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        for used in lines.flat_map(|line| line.split("crate::").skip(1)) {
            let module = used.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
            assert!(layer(module) <= own, "{file} uses `{module}`, which is a higher layer");
            dependencies += 1;
        }
    }
    assert!(dependencies > 50, "the search is broken: {dependencies}");
}
