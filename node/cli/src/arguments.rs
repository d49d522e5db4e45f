//! The parser of both command lines.

use clap::Parser;
use std::ffi::OsString;

/// Parses a command line like [`Parser::try_parse_from`], with a definition and a version that the caller supplies.
pub(crate) fn parse<Program: Parser>(
    definition: clap::Command,
    arguments: impl IntoIterator<Item = OsString>,
    version: &'static str,
) -> Result<Program, clap::Error> {
    let mut found = definition.version(version).try_get_matches_from(arguments)?;
    Program::from_arg_matches_mut(&mut found).map_err(|error| error.format(&mut Program::command()))
}
