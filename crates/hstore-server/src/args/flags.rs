//! The flags that are generated from the table of settings.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

use crate::settings::{KEYS, Kind, Layer, Origin};

/// One flag for each entry in `KEYS`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flags(pub(crate) Layer);

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        let command = command.next_help_heading("Settings");
        let arguments = KEYS.iter().map(|key| {
            let help = match key.default {
                Some(default) if !key.value_name.is_empty() => {
                    format!("{} [default: {default}]", key.help)
                }
                _ => key.help.to_owned(),
            };
            let argument = Arg::new(key.name).long(key.name).help(help);
            let argument = argument
                .help_heading(key.heading)
                .short((key.name == "name").then_some('n'));
            match key.kind {
                Kind::Switch if key.value_name.is_empty() => argument.action(ArgAction::SetTrue),
                Kind::List => argument
                    .value_name(key.value_name)
                    .action(ArgAction::Append)
                    .allow_hyphen_values(true),
                _ => argument
                    .value_name(key.value_name)
                    .allow_hyphen_values(true),
            }
        });
        command.args(arguments)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Flags, clap::Error> {
        let mut layer = Layer::default();
        for key in KEYS {
            let value = match key.kind {
                Kind::Switch if key.value_name.is_empty() => {
                    matches.get_flag(key.name).then(|| "true".to_owned())
                }
                Kind::List => matches.get_many::<String>(key.name).map(|items| {
                    let items: Vec<&str> = items.map(String::as_str).collect();
                    items.join(",")
                }),
                _ => matches.get_one::<String>(key.name).cloned(),
            };
            if let Some(value) = value {
                layer.set(key, value, Origin::Flag);
            }
        }
        Ok(Flags(layer))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Flags::from_arg_matches(matches)?;
        Ok(())
    }
}
