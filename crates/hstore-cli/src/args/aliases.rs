//! Translates the spellings of redis-cli and etcdctl, uppercase commands, and `-k KEY -v VALUE`.
//!
//! Invariant: only arguments that failed to parse are translated, so a translation never changes
//! the meaning of a valid command line.

use std::ffi::{OsStr, OsString};
use std::net::Ipv6Addr;
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, Command};

use super::hints;

/// A parent command, another tool's name for one of its subcommands, and hstore's name.
const RENAMES: [(&str, &str, &str); 15] = [
    ("", "compaction", "compact"),
    ("", "decrby", "decr"),
    ("", "incrby", "incr"),
    ("", "info", "status"),
    ("", "ping", "status"),
    ("", "unlink", "delete"),
    ("", "version", "--version"),
    ("lease", "timetolive", "show"),
    ("role", "get", "show"),
    ("role", "grant-permission", "grant"),
    ("role", "revoke-permission", "revoke"),
    ("user", "get", "show"),
    ("user", "grant-role", "grant"),
    ("user", "passwd", "password"),
    ("user", "revoke-role", "revoke"),
];

/// The commands whose first argument is a key.
const KEY_COMMANDS: [&str; 21] = [
    "append", "cas", "change", "decr", "delete", "diff", "edit", "exists", "expire", "get",
    "history", "incr", "mget", "patch", "read", "revert", "scan", "set", "ttl", "update", "watch",
];

/// The options with a value that the command may not define, such as --limit for `get --prefix`.
const VALUE_FLAGS: [&str; 6] = ["-k", "-v", "--value", "-p", "--consistency", "--limit"];

/// Arguments in hstore's own syntax.
pub(super) struct Translation {
    pub(super) words: Vec<OsString>,
    pub(super) notes: Vec<String>,
    /// The error to report if `words` are invalid too.
    pub(super) hint: Option<String>,
}

/// Translates `words`, which exclude the program name. Returns `None` if an option lacks its
/// value, and an error if options contradict each other. `grammar` must be built.
pub(super) fn translate(
    grammar: &Command,
    words: &[OsString],
) -> Result<Option<Translation>, String> {
    let Some(mut line) = Line::split(grammar, words) else {
        return Ok(None);
    };
    if !line.has("--help") {
        line.detach_values("-k");
        line.detach_values("-p");
        // Without -k, a word such as `-verbose` is more likely the value itself.
        if line.has("-k") {
            line.detach_values("-v");
        }
        line.join_host_and_port()?;
        line.move_key_and_value()?;
        line.translate_options();
    }
    Ok(Some(line.assemble(grammar)))
}

struct Flag {
    name: OsString,
    value: Option<OsString>,
}

#[derive(Default)]
struct Line {
    /// The command and its subcommand, by their canonical names.
    path: Vec<String>,
    flags: Vec<Flag>,
    operands: Vec<OsString>,
    notes: Vec<String>,
}

impl Line {
    fn split(grammar: &Command, words: &[OsString]) -> Option<Line> {
        let mut line = Line::default();
        let mut command = grammar;
        let mut is_known = true;
        let mut words = words.iter().peekable();
        while let Some(word) = words.next() {
            if word == "--" {
                line.operands
                    .extend(line.runs_command().then(|| word.clone()));
                line.operands.extend(words.by_ref().cloned());
            } else if is_flag(word) {
                let mut parts = word.as_bytes().splitn(2, |byte| *byte == b'=');
                let mut part = || parts.next().map(|part| OsStr::from_bytes(part).to_owned());
                let mut name = part()?;
                let mut value = part();
                let option = find_option(command, &name);
                let is_foreign = VALUE_FLAGS.iter().any(|flag| name == *flag);
                let takes_value = option.is_some_and(|option| option.get_action().takes_values());
                if value.is_none() && (is_foreign || takes_value) {
                    let is_free = is_foreign || option.is_some_and(Arg::is_allow_hyphen_values_set);
                    match words.next_if(|next| is_free || !is_flag(next)) {
                        Some(next) => value = Some(next.clone()),
                        None if name == "-h" => name = "--help".into(),
                        None => return None,
                    }
                }
                line.flags.push(Flag { name, value });
            } else if is_known && command.has_subcommands() {
                let typed = word.to_str()?.to_ascii_lowercase();
                let parent = line.path.join(" ");
                let rename = RENAMES
                    .iter()
                    .find(|row| (row.0, row.1) == (&*parent, &*typed));
                let name = rename.map_or(&*typed, |row| row.2);
                let inner = command
                    .find_subcommand(&typed)
                    .or_else(|| command.find_subcommand(name));
                line.path
                    .push(inner.map_or(name, Command::get_name).to_owned());
                command = inner.unwrap_or(command);
                is_known = inner.is_some();
            } else {
                line.operands.push(word.clone());
            }
        }
        Some(line)
    }

    fn command(&self) -> &str {
        self.path.first().map_or("", String::as_str)
    }

    /// Returns whether `--` may introduce a command to run, and must keep its position.
    fn runs_command(&self) -> bool {
        matches!(
            self.command(),
            "elect" | "exec" | "export" | "lock" | "register"
        )
    }

    fn has(&self, name: &str) -> bool {
        self.flags.iter().any(|flag| flag.name == name)
    }

    /// Removes the flags with these names, and returns their values.
    fn take(&mut self, names: &[&str]) -> Vec<OsString> {
        let is_named = |flag: &mut Flag| names.iter().any(|name| flag.name == *name);
        let taken = self.flags.extract_if(.., is_named);
        taken.map(|flag| flag.value.unwrap_or_default()).collect()
    }

    /// Removes a flag that has no value, and returns whether it was present.
    fn take_switch(&mut self, name: &str) -> bool {
        let is_on = |flag: &mut Flag| {
            flag.name == name && flag.value.as_ref().is_none_or(|value| value == "true")
        };
        self.flags.extract_if(.., is_on).count() > 0
    }

    fn add(&mut self, name: &str, value: Option<OsString>) {
        let name = name.into();
        self.flags.push(Flag { name, value });
    }

    /// Splits a flag such as `-kname` into `short` and its value.
    fn detach_values(&mut self, short: &str) {
        for flag in &mut self.flags {
            if let Some(start @ [_, ..]) = flag.name.as_bytes().strip_prefix(short.as_bytes()) {
                let name = OsStr::from_bytes(start).to_owned();
                let value = flag.value.take();
                flag.value = Some(Flag { name, value }.into_word());
                flag.name = short.into();
            }
        }
    }

    fn join_host_and_port(&mut self) -> Result<(), String> {
        let Some(port) = self.take(&["-p"]).pop() else {
            return Ok(());
        };
        let port = port.to_str().and_then(|port| port.parse::<u16>().ok());
        let port = port.ok_or("-p takes a port number, as in -h HOST -p 2379")?;
        let hosts = self
            .take(&["-h", "--host", "--endpoints"])
            .join(OsStr::new(","));
        for host in hosts.to_string_lossy().split(',') {
            let address = match host {
                "" => format!("127.0.0.1:{port}"),
                _ if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
                _ => format!("{host}:{port}"),
            };
            self.add("--host", Some(address.into()));
        }
        Ok(())
    }

    fn move_key_and_value(&mut self) -> Result<(), String> {
        let command = self.command().to_owned();
        if !KEY_COMMANDS.contains(&&*command) {
            return Ok(());
        }
        let keys = self.take(&["-k"]);
        self.operands.splice(..0, keys);
        let values = self.take(&["-v", "--value"]);
        if self.operands.is_empty() && self.has("--key") {
            return Err("--key is the private key of --cert; name a stored key with -k KEY".into());
        }
        match &*command {
            _ if values.is_empty() => {}
            _ if self.operands.is_empty() => return Err("-v VALUE requires -k KEY".into()),
            "append" | "cas" | "change" | "decr" | "incr" | "patch" | "set" | "update" => {
                self.operands.extend(values);
            }
            _ => self
                .notes
                .push(format!("`{command}` takes no value, so -v is ignored")),
        }
        Ok(())
    }

    fn translate_options(&mut self) {
        if self.take_switch("--raw") {
            self.add("--output", Some("raw".into()));
        }
        match self.command() {
            "get" | "read" => self.translate_get(),
            "set" | "update" => self.translate_set(),
            // `lease show` always lists the keys.
            "lease" => drop(self.take_switch("--keys")),
            _ => {}
        }
    }

    fn translate_get(&mut self) {
        if self.take_switch("--prefix") {
            self.path = vec!["scan".to_owned()];
        } else {
            self.take_switch("--print-value-only");
        }
        match self.take(&["--consistency"]).pop() {
            Some(level) if level == "s" => self.add("--serializable", None),
            Some(level) if level != "l" => self.add("--consistency", Some(level)),
            _ => {}
        }
    }

    fn translate_set(&mut self) {
        if let [_, _, option, time] = &self.operands[..] {
            let unit = match &*option.as_bytes().to_ascii_lowercase() {
                b"ex" => "s",
                b"px" => "ms",
                _ => return,
            };
            let mut ttl = time.clone();
            // --ttl reads any bare number as seconds, so a fraction needs the unit too.
            let is_numeric = |byte: &u8| byte.is_ascii_digit() || *byte == b'.';
            if time.as_bytes().iter().all(is_numeric) {
                ttl.push(unit);
            }
            self.add("--ttl", Some(ttl));
            self.operands.truncate(2);
        }
    }

    fn assemble(self, grammar: &Command) -> Translation {
        let flags: Vec<&str> = self
            .flags
            .iter()
            .filter_map(|flag| flag.name.to_str())
            .collect();
        let runs_command = self.runs_command();
        let hint = hints::find(self.command(), &flags, &self.operands);
        // `help` accepts no options after it, and `--help` describes the command before it.
        let is_leading =
            |flag: &Flag| flag.name != "--help" && find_option(grammar, &flag.name).is_some();
        let (leading, own): (Vec<_>, Vec<_>) = self.flags.into_iter().partition(is_leading);
        let has_hyphen = self
            .operands
            .iter()
            .any(|word| word.as_bytes().starts_with(b"-"));
        let separator = (has_hyphen && !runs_command).then(|| "--".into());
        let words = (leading.into_iter().map(Flag::into_word))
            .chain(self.path.into_iter().map(Into::into))
            .chain(own.into_iter().map(Flag::into_word))
            .chain(separator)
            .chain(self.operands);
        Translation {
            words: words.collect(),
            notes: self.notes,
            hint,
        }
    }
}

impl Flag {
    /// Attaches the value, so that no flag can consume the word after it.
    fn into_word(self) -> OsString {
        let parts: Vec<OsString> = [self.name].into_iter().chain(self.value).collect();
        parts.join(OsStr::new("="))
    }
}

/// Returns whether `word` starts with a hyphen and is not a negative number.
fn is_flag(word: &OsStr) -> bool {
    matches!(word.as_bytes(), [b'-', next, ..] if !next.is_ascii_digit())
}

fn find_option<'a>(command: &'a Command, name: &OsStr) -> Option<&'a Arg> {
    let name = name.to_str()?;
    command.get_arguments().find(|option| {
        let longs = option.get_long().into_iter();
        let mut longs = longs.chain(option.get_all_aliases().unwrap_or_default());
        let shorts = option.get_short().into_iter();
        let mut shorts = shorts.chain(option.get_all_short_aliases().unwrap_or_default());
        longs.any(|long| name.strip_prefix("--") == Some(long))
            || shorts.any(|short| name == format!("-{short}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, usage};

    fn parse(line: &str) -> Result<Cli, String> {
        let words = ["hstore-cli"].into_iter().chain(line.split(' '));
        Cli::parse_args(&words.map(OsString::from).collect::<Vec<_>>()).map_err(|e| usage(&e))
    }

    #[test]
    fn foreign_spellings_equal_the_native_ones() {
        for (foreign, native) in [
            ("SET Key Value", "set Key Value"),
            ("--user GET Get GET", "--user GET get GET"),
            ("LEASE Grant 5m", "lease grant 5m"),
            ("LOCK l --ttl 5s -- LS -k x", "lock l --ttl 5s -- LS -k x"),
            ("CAS k --if-value -x -5", "cas k --if-value -x -5"),
            ("write -h a:1 -k K -v V", "-h a:1 set K V"),
            ("-v V -k K update", "update K V"),
            ("write -kname bob", "set name bob"),
            ("write -k K -vhello", "set K hello"),
            ("write -va=b -kc=d", "set c=d a=b"),
            ("set k v -p7", "-h 127.0.0.1:7 set k v"),
            ("SET k -5", "set k -5"),
            ("write -k -k -v --json", "set -- -k --json"),
            ("INCRBY n -5", "incr n -5"),
            ("DECR n --min -5", "decr n 1 --min=-5"),
            ("incr -k n -v 5", "incr n 5"),
            ("read -k K --key f --cert c", "read K --key f --cert c"),
            ("delete -k=a -k b", "delete a b"),
            ("SET k v PX 3000.0", "set k v --ttl 3s"),
            ("SET k v EX 5000m", "set k v --ttl 5000m"),
            ("set k v EX 10", "set k v --ttl 10s"),
            ("set k v px 3000", "set k v --ttl 3s"),
            (
                "get --prefix a --limit 2 --keys-only",
                "scan a --limit 2 --keys-only",
            ),
            (
                "get k --print-value-only --consistency s",
                "get k --serializable",
            ),
            (
                "--endpoints=a:1,b:2 -w json get k",
                "-h a:1,b:2 -o json get k",
            ),
            (
                "GET k --write-out simple --command-timeout 2s",
                "get k -o table --timeout 2s",
            ),
            ("-p 7 --raw get k", "-h 127.0.0.1:7 -o raw get k"),
            ("-h ::1,b -p 7", "-h [::1]:7,b:7"),
            ("lease timetolive 7f --keys", "lease show 7f"),
            (
                "role grant-permission r readwrite k --prefix",
                "role grant r both k --prefix",
            ),
        ] {
            let parsed = |line| format!("{:?}", parse(line).expect(line));
            assert_eq!(parsed(foreign), parsed(native));
        }
    }

    #[test]
    fn unused_value_is_noted() {
        let mut cli = parse("delete -k a -v b").unwrap();
        assert_eq!(std::mem::take(&mut cli.global.notes).len(), 1);
        assert_eq!(
            format!("{cli:?}"),
            format!("{:?}", parse("delete a").unwrap())
        );
    }

    #[test]
    fn other_commands_name_the_equivalent() {
        for (line, expected) in [
            ("INCRBYFLOAT n 0.5", "cas "),
            ("EVAL script 0", "`function add`"),
            ("flushall", "--prefix"),
            ("endpoint health", "`doctor`"),
            ("set k v NX", "--if-absent"),
            ("set k two words", "quote"),
            ("set k -pretty", "port number"),
            ("set k -ttl=5s", "after --"),
            ("put k", "standard input"),
            ("get a b", "`mget"),
            ("get a --from-key", "--prefix"),
            ("get --key a", "-k KEY"),
            ("set -v a --file f", "-k KEY"),
            ("-a secret get k", "HSTORE_PASSWORD"),
            ("set delete k --user", "a value is required"),
            ("WACTH k", "'watch'"),
            ("-h", "Usage: hstore-cli [OPTIONS]"),
            ("get -h --json", "Usage: hstore-cli get"),
            ("HELP SET", "Usage: hstore-cli set"),
            ("version", env!("CARGO_PKG_VERSION")),
        ] {
            let message = parse(line).expect_err(line);
            assert!(message.contains(expected), "{line}: {message}");
        }
    }
}
