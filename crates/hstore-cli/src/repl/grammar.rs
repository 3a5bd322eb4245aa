//! Derives completions and argument hints from the clap definitions.

use clap::{Arg, ArgAction, Command};

use crate::args::{ShellLine, subcommand_names};
use crate::completion::{SETTINGS, value_name};

/// The kind of argument expected at the cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// A subcommand, flag or enumerated value.
    OneOf(Vec<String>),
    /// A key in the store.
    Key,
    /// A change function.
    Function { with_built_ins: bool },
    /// The name of a member.
    Node,
    /// The name or the address of a member.
    Host,
    /// A file path.
    File,
    /// Free-form text, which has no completions.
    Free,
}

/// The built clap definition of a shell line.
pub(crate) struct Grammar(Command);

impl Grammar {
    pub(crate) fn new() -> Grammar {
        let mut command = ShellLine::grammar();
        command.build();
        Grammar(command)
    }

    /// Returns how to complete `last`, given the preceding words.
    pub(crate) fn complete(&self, before: &[String], last: &str) -> Completion {
        let is_help = before.first().is_some_and(|word| word == "help");
        let Some((command, rest)) = self.descend(if is_help { &[] } else { before }) else {
            return Completion::Free;
        };
        if command.has_subcommands() {
            let mut names = subcommand_names(command);
            names.sort();
            return Completion::OneOf(names);
        }
        if let Some(option) = rest.last().and_then(|word| option(command, word)) {
            return complete_value(option);
        }
        if last.starts_with('-') {
            return Completion::OneOf(flags(command));
        }
        match remaining_positionals(command, rest).next() {
            Some(argument) => complete_value(argument),
            None => Completion::OneOf(flags(command)),
        }
    }

    /// Returns a hint such as `KEY VALUE` for the arguments that may follow `words`.
    pub(crate) fn missing(&self, words: &[String]) -> Option<String> {
        let (command, rest) = self.descend(words).filter(|_| !words.is_empty())?;
        if command.has_subcommands() {
            let is_required = command.is_subcommand_required_set();
            return Some(if is_required { "COMMAND" } else { "[COMMAND]" }.to_owned());
        }
        if rest.last().and_then(|word| option(command, word)).is_some() {
            return None;
        }
        let missing: Vec<String> = remaining_positionals(command, rest)
            .map(|argument| {
                let name = argument.get_id().as_str().to_uppercase();
                if argument.is_required_set() {
                    name
                } else {
                    format!("[{name}]")
                }
            })
            .collect();
        (!missing.is_empty()).then(|| missing.join(" "))
    }

    /// Returns the innermost subcommand that `words` name and its arguments, unless it is unknown.
    fn descend<'a>(&self, mut words: &'a [String]) -> Option<(&Command, &'a [String])> {
        let mut command = &self.0;
        while command.has_subcommands() && !words.is_empty() {
            let name = words[0].to_ascii_lowercase();
            (command, words) = (command.find_subcommand(name)?, &words[1..]);
        }
        Some((command, words))
    }
}

/// Returns the positional arguments that `rest` does not supply.
fn remaining_positionals<'a>(
    command: &'a Command,
    rest: &[String],
) -> impl Iterator<Item = &'a Arg> {
    let mut count = 0;
    let mut previous_takes_value = false;
    for word in rest {
        let takes_value = option(command, word).is_some();
        let is_flag = word.len() > 1 && word.starts_with('-') && word.parse::<i64>().is_err();
        if !previous_takes_value && !is_flag {
            count += 1;
        }
        previous_takes_value = takes_value && !previous_takes_value;
    }
    command.get_positionals().skip(count)
}

/// Returns the option named by `word`, if it takes a value.
fn option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|argument| {
        let takes_value = matches!(argument.get_action(), ArgAction::Set | ArgAction::Append);
        let long = argument.get_long().map(|long| format!("--{long}"));
        let short = argument.get_short().map(|short| format!("-{short}"));
        takes_value && [long.as_deref(), short.as_deref()].contains(&Some(word))
    })
}

fn flags(command: &Command) -> Vec<String> {
    let mut flags: Vec<String> = command
        .get_arguments()
        .filter(|argument| !argument.is_positional() && !argument.is_hide_set())
        .filter_map(|argument| argument.get_long().map(|long| format!("--{long}")))
        .collect();
    flags.sort();
    flags
}

fn complete_value(argument: &Arg) -> Completion {
    let values = argument.get_possible_values();
    if !values.is_empty() {
        return Completion::OneOf(values.iter().map(|value| value.get_name().into()).collect());
    }
    match argument.get_id().as_str() {
        _ if value_name(argument) == Some("SETTING") => {
            Completion::OneOf(SETTINGS.iter().map(|name| (*name).to_owned()).collect())
        }
        "node" => Completion::Node,
        "key" | "prefix" | "from" | "to" if argument.is_positional() => Completion::Key,
        // `change` takes a function after its key, and `function remove` takes one first.
        "function" => Completion::Function {
            with_built_ins: argument.get_index() != Some(1),
        },
        "host" => Completion::Host,
        "file" | "dir" => Completion::File,
        _ => Completion::Free,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(line: &str) -> Completion {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let (last, before) = words.split_last().expect("split yields at least one part");
        Grammar::new().complete(before, last)
    }

    fn offers(completion: &Completion, word: &str) -> bool {
        matches!(completion, Completion::OneOf(words) if words.iter().any(|known| known == word))
    }

    #[test]
    fn first_word_completes_to_commands() {
        for word in ["get", "set", "nodes", "list", "help", "exit", "import"] {
            assert!(
                offers(&complete(""), word) && offers(&complete("help "), word),
                "{word}"
            );
        }
        assert_eq!(complete("nonsense x"), Completion::Free);
    }

    #[test]
    fn completes_keys_files_and_hosts() {
        for line in [
            "get ",
            "get f",
            "GET f",
            "set f",
            "put f",
            "del f",
            "scan f",
            "cas f",
            "history f",
            "export f",
            "get --output json f",
            "get -o json --serializable f",
        ] {
            assert_eq!(complete(line), Completion::Key, "{line}");
        }
        assert_eq!(complete("set f x"), Completion::Free);
        assert_eq!(complete("set f --file x"), Completion::File);
        assert_eq!(complete("import x"), Completion::File);
        assert_eq!(complete("get -h "), Completion::Host);
        assert_eq!(complete("function add f x"), Completion::File);
        for (line, with_built_ins) in [("change k i", true), ("function remove ", false)] {
            assert_eq!(complete(line), Completion::Function { with_built_ins });
        }
    }

    #[test]
    fn completes_flags_and_their_values() {
        for flag in ["--serializable", "--rev", "--output", "--base64"] {
            assert!(offers(&complete("get -"), flag), "{flag}");
            assert!(offers(&complete("get foo --"), flag), "{flag}");
        }
        assert!(offers(&complete("get --output "), "json"));
        assert!(offers(&complete("list "), "nodes"));
        assert!(offers(&complete("lease "), "grant"));
        assert!(offers(&complete("lease renew --"), "--once"));
        assert_eq!(complete("lease nonsense x"), Completion::Free);
        assert!(offers(&complete("nodes "), "--output"));
    }

    #[test]
    fn hint_names_missing_arguments() {
        let grammar = Grammar::new();
        let missing = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            grammar.missing(&words)
        };
        for (line, expected) in [
            ("get", Some("KEY")),
            ("set", Some("KEY [VALUE]")),
            ("set k", Some("[VALUE]")),
            ("set k v", None),
            ("incr", Some("KEY [N]")),
            ("incr k -5", None),
            ("change k", Some("FUNCTION [ARG]")),
            ("get -o", None),
            ("lease", Some("COMMAND")),
            ("leader", Some("[COMMAND]")),
            ("lease grant", Some("TTL")),
            ("lease revoke 7", None),
            ("lock", Some("NAME [COMMAND]")),
            ("elect", Some("NAME [VALUE] [COMMAND]")),
            ("nodes", None),
            ("nonsense", None),
        ] {
            assert_eq!(missing(line).as_deref(), expected, "{line}");
        }
    }
}
