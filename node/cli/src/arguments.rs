//! The parser of both command lines.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Parser};
use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

/// The `value_name` of a file argument whose command takes `-` as the standard stream. All others refuse it.
pub(crate) const FILE_OR_STREAM: &str = "FILE|-";

pub(crate) const NO_STREAM: &str =
    "it cannot be standard input or output: name a path, such as ./- for one named -";

/// Parses a command line like [`Parser::try_parse_from`], with a definition and a version that the caller supplies.
pub(crate) fn parse<Program: Parser>(
    definition: clap::Command,
    arguments: impl IntoIterator<Item = OsString>,
    version: &'static str,
) -> Result<Program, clap::Error> {
    let mut found = matches(definition.version(version), arguments)?;
    Program::from_arg_matches_mut(&mut found).map_err(|error| error.format(&mut Program::command()))
}

fn matches(
    mut definition: clap::Command,
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<ArgMatches, clap::Error> {
    let found = definition.try_get_matches_from_mut(arguments)?;
    refuse_streams(&mut definition, &found)?;
    Ok(found)
}

/// Refuses `-` as a path. The check is here and not in a value parser, so that no argument can omit it.
fn refuse_streams(command: &mut clap::Command, found: &ArgMatches) -> Result<(), clap::Error> {
    let is_dash = |arg: &Arg| {
        found.try_get_raw(arg.get_id().as_str()).into_iter().flatten().flatten().any(|value| value == "-")
    };
    let refused = command.get_arguments().find(|arg| needs_path(arg) && is_dash(arg));
    if let Some(arg) = refused {
        let message = format!("invalid value '-' for '{arg}': {NO_STREAM}");
        return Err(command.error(ErrorKind::ValueValidation, message));
    }
    let Some((name, found)) = found.subcommand() else { return Ok(()) };
    command.find_subcommand_mut(name).map_or(Ok(()), |command| refuse_streams(command, found))
}

fn needs_path(arg: &Arg) -> bool {
    match arg.get_value_names().unwrap_or_default().first().map(clap::builder::Str::as_str) {
        Some(FILE_OR_STREAM) => false,
        Some("FILE" | "DIR" | "PATH") => true,
        _ => arg.get_value_parser().type_id() == TypeId::of::<PathBuf>(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    /// Returns a command line with `-` for each argument that looks like a path.
    fn lines(command: &clap::Command, before: &str) -> Vec<String> {
        let before = format!("{before}{} ", command.get_name());
        let is_path = |arg: &&Arg| {
            let names = arg.get_value_names().unwrap_or_default();
            needs_path(arg)
                || names.iter().any(|name| name.contains("FILE"))
                || arg.get_help().is_some_and(|help| help.to_string().starts_with("Path of"))
        };
        let line = |arg: &Arg| {
            arg.get_long().map_or_else(|| format!("{before}-"), |flag| format!("{before}--{flag} -"))
        };
        let own =
            command.get_arguments().filter(|arg| arg.get_action().takes_values()).filter(is_path).map(line);
        own.chain(command.get_subcommands().flat_map(|command| lines(command, &before))).collect()
    }

    #[test]
    fn every_file_argument_refuses_a_dash_unless_it_is_the_standard_stream() {
        let mut accepted = Vec::new();
        for program in [crate::cli::definition(), crate::muxcli::Cli::command()] {
            let lines = lines(&program, "");
            assert!(lines.len() > 15, "{lines:?}");
            // The lines lack the other required arguments.
            let program = program.ignore_errors(true);
            let parse = |line: &str| matches(program.clone(), line.split(' ').map(OsString::from));
            for line in lines {
                assert!(parse(&format!("{}./-", line.trim_end_matches('-'))).is_ok(), "{line}");
                match parse(&line) {
                    Ok(_) => accepted.push(line),
                    Err(error) => assert!(error.to_string().contains(NO_STREAM), "{line}: {error}"),
                }
            }
        }
        assert_eq!(accepted, ["muxcli ledger export --output -", "muxcli decommission export --output -"]);
    }
}
