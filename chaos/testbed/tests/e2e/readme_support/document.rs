//! Parses a page of the manual into the code blocks that an operator runs, in order.
//!
//! An HTML comment before a block, invisible to readers, specifies where to run it:
//! `<!-- test: in DIR -->`, `on each host`, `on each LND`, `into FILE`, `into each muxd.toml, for each LND`.

use std::path::PathBuf;

/// Languages of blocks that are not run: sample output, and configuration files of other programs.
const SAMPLES: [&str; 2] = ["text", "ini"];

/// A code block that the operator runs or applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodeBlock {
    /// The nearest heading above the block.
    pub section: String,
    /// Line number in the page, starting at 1.
    pub line: usize,
    pub place: BlockLocation,
    pub what: BlockContent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockContent {
    /// Command lines, with continuation lines joined.
    Console(Vec<String>),
    /// TOML to add to a configuration file.
    Toml(String),
    /// Flags for LND. The simulated LND always behaves as if they were set.
    Flags,
}

/// Where a block is run or applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockLocation {
    /// Run in this directory, relative to the parent of the cluster's directory.
    In(PathBuf),
    /// Merge into this file.
    Into(PathBuf),
    /// Run on every replica's machine, in the replica's directory.
    EachHost,
    /// Append to every replica's configuration, once for each LND.
    EachConfiguration,
    /// Run or apply on every LND's machine.
    EachLnd,
}

impl BlockLocation {
    fn of(comment: &str) -> Result<Self, String> {
        match (comment, comment.strip_prefix("in "), comment.strip_prefix("into ")) {
            ("on each host", ..) => Ok(Self::EachHost),
            ("on each LND", ..) => Ok(Self::EachLnd),
            ("into each muxd.toml, for each LND", ..) => Ok(Self::EachConfiguration),
            (_, Some(dir), _) => Ok(Self::In(dir.into())),
            (_, _, Some(file)) => Ok(Self::Into(file.into())),
            _ => Err(format!("unknown location {comment:?} in a test comment")),
        }
    }
}

/// Returns all runnable blocks of a page.
///
/// # Errors
/// A line cannot be parsed. The error includes the line number.
pub fn blocks(page: &str) -> Result<Vec<CodeBlock>, String> {
    let mut blocks = Vec::new();
    let mut section = String::new();
    let mut place = None;
    let mut lines = page.lines().enumerate().map(|(at, line)| (at + 1, line.trim()));
    while let Some((number, line)) = lines.next() {
        if let Some(name) = line.strip_prefix("## ").or_else(|| line.strip_prefix("### ")) {
            name.clone_into(&mut section);
        } else if let Some(comment) =
            line.strip_prefix("<!-- test: ").and_then(|rest| rest.strip_suffix(" -->"))
        {
            place = Some(BlockLocation::of(comment).map_err(|why| format!("line {number}: {why}"))?);
        } else if let Some(kind) = line.strip_prefix("```") {
            let text: Vec<&str> =
                lines.by_ref().map(|(_, line)| line).take_while(|line| !line.starts_with("```")).collect();
            if SAMPLES.contains(&kind) {
                continue;
            }
            let what = match kind {
                "console" => BlockContent::Console(commands(&text)),
                "toml" => BlockContent::Toml(text.join("\n")),
                "" => BlockContent::Flags,
                other => return Err(format!("line {number}: unsupported code block language {other}")),
            };
            let place = place.take().unwrap_or_else(|| BlockLocation::In(PathBuf::new()));
            blocks.push(CodeBlock { section: section.clone(), line: number, place, what });
        } else if !line.is_empty() && place.is_some() {
            return Err(format!("line {number}: expected a code block after the test comment"));
        }
    }
    Ok(blocks)
}

/// Returns the commands that follow a `$` prompt. Other lines are sample output.
fn commands(lines: &[&str]) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    let mut goes_on = false;
    for line in lines {
        let text = line.strip_suffix('\\').unwrap_or(line).trim();
        match (line.strip_prefix("$ "), commands.last_mut()) {
            (Some(_), _) => commands.push(text.trim_start_matches("$ ").to_owned()),
            (None, Some(last)) if goes_on => {
                last.push(' ');
                last.push_str(text);
            }
            (None, _) => {}
        }
        goes_on = line.ends_with('\\');
    }
    commands
}
