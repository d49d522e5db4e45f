//! Parses every `muxd` and `muxcli` command line in the manual and in the programs' own output with the real CLI
//! definitions. Also checks that the manual covers every command.

use crate::commands_support::{CliDefinitions, DocumentedCommand, lines_in};
use clap::{Command, CommandFactory as _};
use muxd_cli::muxcli::Cli;
use muxd_setup::init::{
    AddReplica, ClusterPlan, add_replica, next_steps, next_steps_of_added, write_cluster,
};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Minimum number of complete command lines that the test must find in the manual.
const LINES_MIN: usize = 35;

/// Minimum number of inline mentions of commands and flags that the test must find in the manual.
const MENTIONS_MIN: usize = 60;

/// Pages on which a bare flag such as `--seeds N` belongs to the demo, the benchmark or the tests.
const OF_OTHER_PROGRAMS: [&str; 5] =
    ["README.md", "benchmarks.md", "internals-benchmarks.md", "CONTRIBUTING.md", "testing.md"];

/// Reads every page of the manual.
fn pages() -> BTreeMap<PathBuf, String> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap();
    let pages = fs::read_dir(top.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let pages = pages.filter(|path| path.extension().is_some_and(|ending| ending == "md"));
    let names = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"];
    let all = names.map(|name| top.join(name)).into_iter().chain(pages);
    all.map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

fn wrong(found: impl IntoIterator<Item = DocumentedCommand>) -> Vec<String> {
    let definitions = CliDefinitions::new();
    let found = found.into_iter();
    found.filter_map(|told| definitions.check(&told).err().map(|why| format!("{told:?}: {why}"))).collect()
}

#[test]
fn every_command_in_the_manual_exists() {
    let (mut whole, mut mentions) = (0, 0);
    for (path, text) in pages() {
        let mut found = lines_in(&text);
        if OF_OTHER_PROGRAMS.iter().any(|name| path.ends_with(name)) {
            found.retain(|told| !matches!(told, DocumentedCommand::Flag(_)));
        }
        let lines = found.iter().filter(|told| matches!(told, DocumentedCommand::Line(_))).count();
        whole += lines;
        mentions += found.len() - lines;
        let wrong = wrong(found);
        assert!(wrong.is_empty(), "{}:\n{}", path.display(), wrong.join("\n"));
    }
    assert!(whole >= LINES_MIN && mentions >= MENTIONS_MIN, "{whole} lines and {mentions} mentions");
}

/// Lists all leaf subcommands of `of`, such as `front-node add`, each prefixed with `before`.
fn commands(of: &Command, before: &str) -> Vec<String> {
    let named = |command: &Command| format!("{before}{}", command.get_name());
    let of_one = |command: &Command| match commands(command, &format!("{} ", named(command))) {
        none if none.is_empty() => vec![named(command)],
        all => all,
    };
    of.get_subcommands().flat_map(of_one).collect()
}

#[test]
fn every_command_is_in_the_manual() {
    let manual: String = pages().into_values().collect();
    let muxd = commands(&muxd_cli::cli::definition(), "muxd ");
    for command in muxd.iter().chain(&commands(&Cli::command(), "")) {
        assert!(manual.contains(command), "the manual does not mention `{command}`");
    }
}

#[test]
fn every_key_of_the_configuration_is_in_the_manual() {
    let example: toml::Table = include_str!("../../setup/src/config/example.toml").parse().unwrap();
    let pages = pages();
    let (_, page) = pages.iter().find(|(path, _)| path.ends_with("configuration.md")).unwrap();
    let mut sections = vec![(String::new(), &example)];
    let mut missing = Vec::new();
    while let Some((before, section)) = sections.pop() {
        for (name, value) in section {
            let key = format!("{before}{name}");
            match value.as_table() {
                // If the page documents a whole TOML table, such as the map of replica ids, its individual keys need no
                // entry.
                _ if page.contains(&format!("`{key}`")) => {}
                Some(table) => sections.push((format!("{key}."), table)),
                None => missing.push(key),
            }
        }
    }
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn every_link_within_the_manual_points_to_an_existing_file_and_heading() {
    let pages = pages();
    // Derive the anchor from a heading as GitHub does.
    let anchor = |heading: &str| {
        let kept = |letter: &char| letter.is_alphanumeric() || [' ', '-', '_'].contains(letter);
        heading.to_lowercase().chars().filter(kept).collect::<String>().replace(' ', "-")
    };
    for (path, text) in &pages {
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.contains("://")) {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let file = file.canonicalize().unwrap_or_else(|_| panic!("{}: {target}", path.display()));
            // The target may be a page outside `docs/`, or a directory.
            let there = std::fs::read_to_string(&file).unwrap_or_default();
            let found = there
                .lines()
                .any(|line| line.starts_with('#') && anchor(line.trim_start_matches('#').trim()) == heading);
            assert!(heading.is_empty() || found, "{}: {target}", path.display());
        }
    }
}

#[test]
fn the_commands_in_the_charts_notes_exist() {
    let notes = fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/helm/mux/templates/NOTES.txt"),
    );
    let notes = notes.unwrap().replace("{{ .Values.console.ingress.host }}", "mux.example");
    let commands: Vec<_> =
        notes.lines().filter_map(|line| line.trim().strip_prefix("{{ $exec }} ")).collect();
    let found = lines_in(&format!("```console\n$ {}\n```\n", commands.join("\n$ ")));
    assert_eq!(found.len(), 4);
    assert_eq!(wrong(found), [""; 0]);
}

#[test]
fn the_next_steps_that_are_printed_are_commands_that_exist() {
    let dir = tempfile::tempdir().unwrap();
    let plan = ClusterPlan::loopback(dir.path().join("cluster"), 3);
    let written = write_cluster(&plan).unwrap();
    let replica = ClusterPlan::loopback(dir.path().into(), 4).replicas.pop().unwrap();
    let add = AddReplica { dir: dir.path().join("cluster"), like: None, replica, hosts: Vec::new() };
    let added = add_replica(&add).unwrap();
    for text in [next_steps(&plan, &written), next_steps_of_added(&added)] {
        let definitions = CliDefinitions::new();
        let told = crate::commands_support::printed(&text);
        assert!(told.len() >= 2, "{text}");
        for told in told {
            assert!(definitions.check(&told).is_ok(), "{told:?} in {text}");
        }
    }
}

#[test]
fn the_checker_detects_invalid_commands_in_code_blocks_and_inline_code() {
    let console = |line: &str| format!("```console\n$ {line}\n```\n");
    for right in [
        console("muxcli --config muxd.toml member add 4 127.0.0.1:7404 # then wait"),
        console("muxd run \\\n    --config muxd.toml"),
        "`muxcli member add` and `member promote ID`, `--learner`, `muxcli transfer-leader [ID]`".into(),
        "text over `muxcli status\n--json`".into(),
        "`muxd restore --new-cluster --config muxd.toml mux-….backup`".into(),
        "`settings --auto-settle`".into(),
    ] {
        assert_eq!((lines_in(&right).is_empty(), wrong(lines_in(&right))), (false, Vec::new()), "{right}");
    }
    for nonsense in [
        console("muxcli --config muxd.toml member adopt 4"),
        console("muxcli --config muxd.toml member add 4 127.0.0.1:7404 --voter"),
        console("muxcli member add 4"),
        console("target/release/muxd init"),
        console("muxd run \\\n    --konfig muxd.toml"),
        console("cd here && muxd begin"),
        "`muxd adopt`".into(),
        "`muxcli status --nope`".into(),
        "`muxcli transfer-leader [ID [ID]]`".into(),
        "`member adopt 4`".into(),
        "`--nope` does nothing".into(),
        "`settings --auto-pay`".into(),
        "`muxcli invoice list --state gone`".into(),
    ] {
        assert!(!wrong(lines_in(&nonsense)).is_empty(), "{nonsense}");
    }
}
