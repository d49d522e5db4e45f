//! Checks the direction of dependencies where the compiler does not.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

type Graph = BTreeMap<String, BTreeSet<String>>;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn read_toml(name: &str) -> toml::Table {
    fs::read_to_string(repository().join(name)).unwrap().parse().unwrap()
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] }).collect()
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
}

/// Returns the first segment of a path, or that of each path in a group such as `{a::{b, c}, d}`.
fn first_segments(text: &str) -> Vec<&str> {
    let (mut depth, mut found) = (0, Vec::new());
    for (at, c) in text.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, '{' | ',') => found.push(first_word(&text[at + 1..])),
            _ => {}
        }
    }
    if found.is_empty() { vec![first_word(text)] } else { found }
}

/// Returns the modules in a directory, each with those that it uses outside its tests. `prefix` is the path of their parent.
fn imports(root: &Path, prefix: &str) -> Graph {
    let mut graph = Graph::new();
    // An item that the crate re-exports depends on its module.
    let parent = if prefix == "crate::" { root.join("lib.rs") } else { root.with_extension("rs") };
    for export in fs::read_to_string(parent).unwrap().split("pub use ").skip(1) {
        let Some((module, items)) = export.split(';').next().unwrap().split_once("::") else { continue };
        let items = first_segments(items).into_iter().filter(|item| !item.is_empty() && *item != module);
        graph.extend(items.map(|item| (item.to_owned(), [module.to_owned()].into())));
    }
    for path in sources(root) {
        let file = path.strip_prefix(root).unwrap().to_str().unwrap();
        if !file.ends_with(".rs") || file == "lib.rs" || file.contains("tests") {
            continue;
        }
        let source = fs::read_to_string(&path).unwrap();
        let lines = source.split("mod tests {").next().unwrap().lines();
        let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
        let code = code.replace(&"super::".repeat(file.split('/').count()), prefix);
        let used =
            code.split(prefix).skip(1).flat_map(first_segments).filter(|used| *used != first_word(file));
        graph.entry(first_word(file).to_owned()).or_default().extend(used.map(str::to_owned));
    }
    graph
}

fn reachable<'a>(graph: &'a Graph, from: &str) -> BTreeSet<&'a str> {
    let (mut found, mut next) = (BTreeSet::new(), Vec::from_iter(&graph[from]));
    while let Some(name) = next.pop() {
        if found.insert(name.as_str()) {
            next.extend(graph.get(name).into_iter().flatten());
        }
    }
    found
}

#[test]
fn no_crate_has_a_cycle_between_its_top_level_modules() {
    assert_eq!(first_segments("{a::{b, c}, d}; e, f"), ["a", "d"]);
    assert!(
        reachable(&imports(&repository().join("raft/src"), "crate::"), "replica").contains("codec_error")
    );
    for member in read_toml("Cargo.toml")["workspace"]["members"].as_array().unwrap() {
        let graph = imports(&repository().join(member.as_str().unwrap()).join("src"), "crate::");
        let cyclic: Vec<_> =
            graph.keys().filter(|module| reachable(&graph, module).contains(module.as_str())).collect();
        assert!(cyclic.is_empty(), "these modules of {member} depend on each other: {cyclic:?}");
    }
}

/// Asserts that the directory has exactly these modules, and that each uses only earlier ones.
fn assert_layers(dir: &str, prefix: &str, order: &[&str]) {
    let graph = imports(&repository().join(dir), prefix);
    let modules = graph.keys().filter(|name| repository().join(format!("{dir}/{name}.rs")).exists());
    assert_eq!(BTreeSet::from_iter(modules.map(String::as_str)), BTreeSet::from_iter(order.iter().copied()));
    assert!(
        reachable(&graph, order[order.len() - 1]).contains(order[0]),
        "the imports of {dir} were not read"
    );
    for (at, module) in order.iter().enumerate() {
        let upwards =
            Vec::from_iter(order[at..].iter().filter(|later| reachable(&graph, module).contains(**later)));
        assert!(upwards.is_empty(), "{dir}/{module} must not use {upwards:?}");
    }
}

#[test]
fn no_topic_of_the_state_machine_uses_a_later_one_or_the_whole_state() {
    let topics = ["cluster", "applications", "restore", "receiving", "sending", "books"];
    let order =
        [&["level", "model"][..], &topics, &["command", "state", "stored", "spanning", "apply"]].concat();
    assert_layers("raft/machine/src/machine", "crate::machine::", &order);
}

#[test]
fn the_three_apis_use_the_shared_layer_and_not_each_other() {
    for apis in [["lnd", "lnmux", "native"], ["native", "lnmux", "lnd"]] {
        let order = [&["shared", "alarms"][..], &apis].concat();
        assert_layers("node/api/src/handlers", "crate::handlers::", &order);
    }
}

#[test]
fn the_state_machine_and_the_proxy_depend_on_neither_consensus_nor_storage() {
    let mut graph = Graph::new();
    for package in read_toml("Cargo.lock")["package"].as_array().unwrap() {
        let used = package.get("dependencies").into_iter().flat_map(|all| all.as_array().unwrap());
        let names = used.map(|one| one.as_str().unwrap().split(' ').next().unwrap().to_owned());
        graph.entry(package["name"].as_str().unwrap().to_owned()).or_default().extend(names);
    }
    // The lock file covers every target, and only WebAssembly uses this crate.
    graph.remove("js-sys");
    let uses =
        |name| ["tokio", "openraft", "sled", "redb"].map(|used| reachable(&graph, name).contains(used));
    assert_eq!([uses("mux-machine"), uses("mux-raft")], [[false; 4], [true; 4]]);
    assert_eq!(["muxd-lightning", "muxd-firewall", "muxd-proxy"].map(uses), [[true, false, false, false]; 3]);
}

/// A broken invariant must not stop a released program.
#[test]
fn only_the_simulation_enables_the_checks_of_invariants() {
    let files = ["raft", "node"].into_iter().flat_map(|dir| sources(&repository().join(dir)));
    let enables = |path: &PathBuf| {
        let source = fs::read_to_string(path).unwrap_or_default();
        let is_call = |line: &str| line.contains("enable()") && !line.contains("pub fn ");
        !path.ends_with("structure.rs") && source.contains("invariants::") && source.lines().any(is_call)
    };
    assert_eq!(files.filter(enables).collect::<Vec<_>>(), Vec::<PathBuf>::new());
}
