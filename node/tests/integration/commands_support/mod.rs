//! Finds the command lines in a text, and validates them against the programs' clap definitions.

#![allow(unreachable_pub)] // shared test code

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory as _};
use muxd_cli::muxcli::Cli;

/// The programs whose command lines are checked.
const PROGRAMS: [&str; 2] = ["muxd", "muxcli"];

/// Placeholders that appear in the documentation, each with a valid value to substitute.
const PLACEHOLDERS: [(&str, &str); 7] = [
    ("FILE", "some.file"),
    ("DIR", "some-dir"),
    ("ID", "4"),
    ("HOST:PORT", "127.0.0.1:7404"),
    ("HASH", "66687aadf862bd776c8fc18b8e9f8e20089714856ee233b3902a591d0d5f2925"),
    ("PREIMAGE", "0000000000000000000000000000000000000000000000000000000000000000"),
    ("02...", "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798"),
];

/// A command or flag that appears in documentation or in a program's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DocumentedCommand {
    /// A complete command line, starting with the program name, that must be valid as written.
    Line(Vec<String>),
    /// A command mentioned in a sentence. It may omit the program name and required arguments.
    Mention(Vec<String>),
    /// A flag mentioned in a sentence. It may belong to either program.
    Flag(Vec<String>),
}

/// The clap definitions of both programs.
pub struct CliDefinitions([Command; 2]);

impl CliDefinitions {
    pub fn new() -> Self {
        Self([muxd_cli::cli::definition(), Cli::command()])
    }

    fn of(&self, program: &str) -> Option<&Command> {
        self.0.iter().find(|command| command.get_name() == program)
    }

    /// Checks that the command or flag exists, and returns the parse error otherwise.
    pub fn check(&self, told: &DocumentedCommand) -> Result<(), String> {
        match told {
            DocumentedCommand::Line(words) => self.parse(words).map_err(|error| error.to_string()),
            DocumentedCommand::Mention(words) if self.of(&words[0]).is_some() => self.mentioned(words),
            DocumentedCommand::Mention(words) => {
                let tried = PROGRAMS.map(|program| {
                    let words: Vec<_> = std::iter::once(program.to_owned()).chain(words.clone()).collect();
                    self.mentioned(&words)
                });
                tried.into_iter().reduce(Result::or).unwrap()
            }
            DocumentedCommand::Flag(words) => {
                let flags = words.iter().filter_map(|word| word.strip_prefix("--"));
                let unknown: Vec<_> =
                    flags.filter(|flag| !self.0.iter().any(|program| has(program, flag))).collect();
                if unknown.is_empty() {
                    Ok(())
                } else {
                    Err(format!("no command has --{}", unknown.join(", --")))
                }
            }
        }
    }

    fn parse(&self, words: &[String]) -> Result<(), clap::Error> {
        let command = self.of(&words[0]).unwrap();
        command.clone().try_get_matches_from(words).map(drop)
    }

    /// Checks that all words are valid, but allows required arguments to be missing.
    fn mentioned(&self, words: &[String]) -> Result<(), String> {
        let Err(error) = self.parse(words) else { return Ok(()) };
        let lacks_value = error.kind() == ErrorKind::InvalidValue
            && matches!(error.get(ContextKind::InvalidValue), Some(ContextValue::String(value)) if value.is_empty());
        match error.kind() {
            ErrorKind::DisplayVersion
            | ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => Ok(()),
            _ if lacks_value && words.last().is_some_and(|last| last.starts_with("--")) => Ok(()),
            _ => Err(error.to_string()),
        }
    }

    /// Returns whether `word` is the name of a program or of a top-level subcommand.
    fn begins(&self, word: &str) -> bool {
        PROGRAMS.contains(&word) || self.0.iter().any(|program| program.find_subcommand(word).is_some())
    }
}

fn has(command: &Command, flag: &str) -> bool {
    let is_called = |argument: &Arg| {
        argument.get_long() == Some(flag)
            || argument.get_visible_aliases().is_some_and(|names| names.contains(&flag))
    };
    command.get_arguments().any(is_called) || command.get_subcommands().any(|command| has(command, flag))
}

/// Extracts the commands from the code blocks and the inline code of a Markdown document.
pub fn lines_in(document: &str) -> Vec<DocumentedCommand> {
    let definitions = CliDefinitions::new();
    let (mut told, mut text, mut block) = (Vec::new(), String::new(), String::new());
    let mut in_block = false;
    for line in document.lines() {
        if line.trim_start().starts_with("```") {
            let whole = std::mem::take(&mut block).replace("\\\n", " ");
            told.extend(whole.lines().flat_map(commands));
            in_block = !in_block;
            continue;
        }
        if in_block {
            // A prompt can name a machine.
            let prompted = line.trim().split_once("$ ").filter(|(machine, _)| !machine.contains(' '));
            block.push_str(prompted.map_or(line, |(_, command)| command).trim());
            block.push('\n');
            continue;
        }
        if line.trim().is_empty() || line.starts_with('#') {
            told.extend(inline(&definitions, &std::mem::take(&mut text)));
        }
        text.push_str(line);
        text.push(' ');
    }
    told.extend(inline(&definitions, &text));
    told
}

/// Extracts the commands from a program's output. Each runs from the program name to the end of the line.
pub fn printed(text: &str) -> Vec<DocumentedCommand> {
    text.lines().map(str::trim).flat_map(commands).collect()
}

/// Extracts the commands from the inline code of a paragraph.
fn inline(definitions: &CliDefinitions, paragraph: &str) -> Vec<DocumentedCommand> {
    let mut told = Vec::new();
    for code in paragraph.split('`').skip(1).step_by(2) {
        for words in variants(code) {
            let Some(first) = words.first() else { continue };
            if first.starts_with("--") {
                told.push(DocumentedCommand::Flag(words));
            } else if words.len() > 1
                && PROGRAMS.contains(&first.as_str())
                && words.contains(&"--config".into())
            {
                told.push(DocumentedCommand::Line(words));
            } else if words.len() > 1 && definitions.begins(first) {
                told.push(DocumentedCommand::Mention(words));
            }
        }
    }
    told
}

/// Extracts the commands from one line of shell code.
fn commands(line: &str) -> Vec<DocumentedCommand> {
    let words = variants(line).into_iter().flat_map(|words| {
        let parts = words.split(|word| ["&&", "|", ";"].contains(&word.as_str()));
        // Drop output redirections.
        let parts: Vec<Vec<String>> =
            parts.map(|part| part.iter().take_while(|word| *word != ">").cloned().collect()).collect();
        parts
    });
    words
        .filter_map(|mut words| {
            let first = words.first_mut()?;
            *first = first.rsplit('/').next()?.to_owned();
            PROGRAMS.contains(&first.as_str()).then_some(DocumentedCommand::Line(words))
        })
        .collect()
}

/// Splits a line into words, once without and once with its optional part in brackets.
fn variants(line: &str) -> Vec<Vec<String>> {
    let mut texts = vec![line.to_owned()];
    if let (Some(open), Some(close)) = (line.find('['), line.rfind(']'))
        && open < close
    {
        let (before, within, after) = (&line[..open], &line[open + 1..close], &line[close + 1..]);
        texts = vec![format!("{before}{after}"), format!("{before}{within}{after}")];
    }
    texts.iter().map(|text| words(text)).collect()
}

/// Splits `text` into words like a shell, and substitutes values for the placeholders.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quoted, mut depth) = (Vec::new(), String::new(), false, 0_u32);
    for letter in text.chars().chain([' ']) {
        match letter {
            '"' => quoted = !quoted,
            '(' if word.ends_with('$') => depth += 1,
            ')' if depth > 0 => depth -= 1,
            ' ' if !quoted && depth == 0 => {
                if word == "#" {
                    return words;
                }
                if !word.is_empty() {
                    words.push(std::mem::take(&mut word));
                }
                continue;
            }
            _ => {}
        }
        if letter != '"' {
            word.push(letter);
        }
    }
    for word in &mut words {
        if let Some((_, value)) = PLACEHOLDERS.iter().find(|(placeholder, _)| word == placeholder) {
            (*value).clone_into(word);
        }
    }
    words
}
