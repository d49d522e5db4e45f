//! Groups the commands in `muxcli --help` by job, which clap cannot do.

use clap::Command;

/// The heading of the options that every command accepts. It makes clap list them after a command's own.
pub(super) const GLOBAL_OPTIONS: &str = "Global options";

/// The headings, each with its commands.
const GROUPS: &[(&str, &[&str])] = &[
    ("Check the cluster", &["status", "doctor", "console"]),
    ("Receive payments", &["invoice", "offer", "address", "lnurl", "webhook"]),
    ("Send payments", &["pay", "payment", "budget"]),
    ("Account for payments", &["search", "ledger", "books", "htlc"]),
    ("Grant access", &["app", "bakemacaroon", "macaroon", "keys"]),
    ("Manage front nodes", &["front-node", "hints", "firewall"]),
    ("Manage the cluster", &["settings", "member", "certificates", "drain", "transfer-leader", "cluster"]),
    ("Back up and restore", &["backup", "restore"]),
    ("Stop using the cluster", &["decommission"]),
    ("Offline tools", &["decode", "completion"]),
];

/// Replaces the list of commands in the help of `muxcli`.
pub(super) fn with_groups(muxcli: Command) -> Command {
    let (header, literal) = (*muxcli.get_styles().get_header(), *muxcli.get_styles().get_literal());
    let width = muxcli.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut list = String::new();
    for (heading, names) in GROUPS {
        list += &format!("{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| muxcli.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            list += &format!("  {literal}{:width$}{literal:#}  {about}\n", command.get_name());
        }
        list.push('\n');
    }
    list += "Run `muxcli help COMMAND` for the options of a command.";
    muxcli.before_help(list).help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {{before-help}}{header}{GLOBAL_OPTIONS}:{header:#}\n{{options}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::muxcli::Cli;
    use clap::CommandFactory as _;

    #[test]
    fn the_help_lists_every_command_in_exactly_one_group() {
        let mut muxcli = with_groups(Cli::command());
        let mut defined: Vec<_> = muxcli.get_subcommands().map(|one| one.get_name().to_owned()).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        defined.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, defined, "add each new command to GROUPS");

        let help = muxcli.render_help().to_string();
        assert!(help.contains("\nSend payments:\n  pay  ") && help.contains("--tls-cert"), "{help}");
        for name in defined {
            assert_eq!(help.matches(&format!("\n  {name}  ")).count(), 1, "{name}: {help}");
        }
    }

    #[test]
    fn the_help_of_every_command_lists_its_own_options_before_the_global_ones() {
        let mut muxcli = Cli::command();
        let global_ids: Vec<_> = muxcli.get_arguments().map(|option| option.get_id().clone()).collect();
        muxcli.build();
        let mut commands: Vec<_> = muxcli.get_subcommands().cloned().collect();
        while let Some(mut command) = commands.pop() {
            if command.get_name() == "help" {
                continue;
            }
            let help = command.render_long_help().to_string();
            let (own, global) = help.split_once("\nGlobal options:\n").expect(&help);
            for option in command.get_arguments().filter(|option| !option.is_hide_set()) {
                let is_global = option.is_global_set() && global_ids.contains(option.get_id());
                let section = if is_global { global } else { own };
                assert!(
                    option.get_long().is_none_or(|name| section.contains(&format!("--{name}"))),
                    "{help}"
                );
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
