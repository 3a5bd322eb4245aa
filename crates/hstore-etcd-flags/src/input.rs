//! Collects options from flags, variables and the configuration file, with etcd's precedence.

use std::collections::BTreeMap;
use std::path::PathBuf;

use hstore_term::text::nearest;

use crate::table::{Flag, Handling, OBSOLETE};
use crate::{Error, config_file, go};

/// The action that an etcd command line requests.
#[derive(Debug)]
pub enum Invocation {
    /// Print the help text.
    Help,
    /// Print the version.
    Version,
    /// Run a node.
    Run(Options),
}

/// The options that were set, by flag name.
///
/// Invariant: no value is empty, and a boolean is `true` or `false`.
#[derive(Debug, Default)]
pub struct Options {
    pub(crate) values: BTreeMap<&'static str, Value>,
    pub(crate) warnings: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Value {
    pub(crate) flag: Flag,
    pub(crate) text: String,
    /// The flag, variable or file key as it was written.
    pub(crate) origin: String,
}

impl Invocation {
    /// Parses the arguments after the program name, and the environment.
    pub fn parse(
        arguments: &[String],
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Invocation, Error> {
        Invocation::parse_with(arguments, variables, config_file::read)
    }

    pub(crate) fn parse_with(
        arguments: &[String],
        variables: impl IntoIterator<Item = (String, String)>,
        read_file: impl Fn(&str) -> Result<Options, Error>,
    ) -> Result<Invocation, Error> {
        let mut options = match parse_flags(arguments)? {
            Invocation::Run(options) => options,
            other => return Ok(other),
        };
        let mut variables: BTreeMap<String, String> = variables.into_iter().collect();
        variables.retain(|name, text| name.starts_with("ETCD_") && !text.is_empty());
        let file = options.values.remove("config-file").map(|value| value.text);
        let Some(path) = file.or(variables.remove("ETCD_CONFIG_FILE")) else {
            options.add_variables(&variables)?;
            return Ok(Invocation::Run(options));
        };
        let mut from_file = read_file(&path)?;
        let from_variables = variables
            .iter()
            .filter_map(|(name, text)| Some(Value::new(Flag::for_variable(name)?, text, name)));
        for value in options.values.into_values().chain(from_variables) {
            from_file.report_shadowed(value, &path)?;
        }
        Ok(Invocation::Run(from_file))
    }
}

/// Returns whether etcd's server would read this environment variable.
pub fn is_server_variable(name: &str) -> bool {
    Flag::for_variable(name).is_some()
}

/// Returns whether a node that ignores this variable would lack etcd's protection or its data.
pub fn is_essential_variable(name: &str) -> bool {
    Flag::for_variable(name).is_some_and(|flag| flag.row.is_security || flag.name == "data-dir")
}

/// Returns whether `word` is the subcommand of one of etcd's proxies.
pub fn is_proxy_command(word: &str) -> bool {
    matches!(word, "gateway" | "grpc-proxy")
}

fn parse_flags(arguments: &[String]) -> Result<Invocation, Error> {
    if let Some(command) = arguments.first().filter(|first| is_proxy_command(first)) {
        let command = command.clone();
        return Err(Error::NoProxy { command });
    }
    let mut options = Options::default();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        if argument == "--" && arguments.len() == 0 {
            break;
        }
        let body = argument.strip_prefix("--").or(argument.strip_prefix('-'));
        let Some(body) = body.filter(|body| !body.is_empty()) else {
            let argument = argument.clone();
            return Err(Error::UnexpectedArgument { argument });
        };
        let (name, attached) = match body.split_once('=') {
            Some((name, text)) => (name, Some(text)),
            None => (body, None),
        };
        match name {
            "h" | "help" => return Ok(Invocation::Help),
            "version" if attached.and_then(go::boolean) == Some(false) => continue,
            "version" => return Ok(Invocation::Version),
            _ if OBSOLETE.contains(&name) => {
                options
                    .warnings
                    .push(format!("--{name} is ignored, as in etcd"));
                continue;
            }
            _ => {}
        }
        let flag = Flag::find(name).ok_or_else(|| Error::UnknownFlag {
            name: name.to_owned(),
            nearest: nearest_flag(name).map(str::to_owned),
        })?;
        let origin = format!("--{name}");
        let text = match (attached, flag.placeholder) {
            (Some(""), None) => None,
            (Some(text), _) => Some(text),
            (None, None) => Some("true"),
            (None, Some(_)) => arguments.next().map(String::as_str),
        };
        let Some(text) = text else {
            return Err(Error::MissingValue { origin });
        };
        options.set(Value::new(flag, text, &origin))?;
    }
    Ok(Invocation::Run(options))
}

/// Returns the flag that `name` misspells, or the only one that it abbreviates.
pub(crate) fn nearest_flag(name: &str) -> Option<&'static str> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    let names = || Flag::all().map(|flag| flag.name);
    let longer: Vec<&str> = names().filter(|other| other.starts_with(name)).collect();
    match longer[..] {
        [only] => Some(only),
        _ => nearest(name, names()),
    }
}

impl Options {
    /// Returns the data directory, which may be relative to the working directory.
    pub fn data_dir(&self) -> PathBuf {
        let default = || format!("{}.etcd", self.name()).into();
        self.text("data-dir").map_or_else(default, PathBuf::from)
    }

    /// Returns the value of `--wal-dir`.
    pub fn wal_dir(&self) -> Option<PathBuf> {
        self.text("wal-dir").map(PathBuf::from)
    }

    /// Returns whether `--force-new-cluster` is set.
    pub fn forces_new_cluster(&self) -> bool {
        self.text("force-new-cluster") == Some("true")
    }

    /// Returns whether the log is text instead of JSON.
    pub fn logs_text(&self) -> bool {
        matches!(
            self.text("log-format").or(self.text("logger")),
            Some("console" | "capnslog")
        )
    }

    pub(crate) fn name(&self) -> &str {
        self.text("name").unwrap_or("default")
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        debug_assert!(Flag::find(name).is_some(), "{name} is not in the table");
        self.values.get(name)
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.get(name).map(|value| value.text.as_str())
    }

    /// Replaces an earlier value. An empty one restores the default.
    pub(crate) fn set(&mut self, value: Value) -> Result<(), Error> {
        if value.text.is_empty() {
            self.values.remove(value.flag.name);
            return Ok(());
        }
        if value.flag.placeholder.is_none() {
            value.parse(go::boolean, "use true or false")?;
        }
        self.values.insert(value.flag.name, value);
        Ok(())
    }

    fn add_variables(&mut self, variables: &BTreeMap<String, String>) -> Result<(), Error> {
        for (variable, text) in variables {
            let Some(flag) = Flag::for_variable(variable) else {
                // Orchestrators generate such variables from service names.
                self.warnings
                    .push(format!("{variable} is ignored: etcd has no such flag"));
                continue;
            };
            if let Some(earlier) = self.get(flag.name) {
                return Err(Error::FlagAndVariable {
                    flag: earlier.origin.clone(),
                    variable: variable.clone(),
                });
            }
            self.set(Value::new(flag, text, variable))?;
        }
        Ok(())
    }

    /// Reports a flag or variable that the configuration file overrides.
    fn report_shadowed(&mut self, value: Value, file: &str) -> Result<(), Error> {
        let default = match value.flag.row.handling {
            Handling::RefusedUnless(default) => default,
            _ if value.flag.name == "auth-token" => "simple",
            _ if value.flag.name == "self-signed-cert-validity" => "1",
            _ if value.flag.name == "bcrypt-cost" => "10",
            _ if value.flag.name == "cors" => "*",
            _ => "false",
        };
        if self.text(value.flag.name).unwrap_or(default) == value.text {
            return Ok(());
        }
        let origin = value.origin;
        let file = file.to_owned();
        if value.flag.row.is_security {
            return Err(Error::ShadowedByFile { origin, file });
        }
        self.warnings.push(format!(
            "{origin} is ignored: {file} replaces all flags and variables"
        ));
        Ok(())
    }
}

impl Value {
    pub(crate) fn new(flag: Flag, text: &str, origin: &str) -> Value {
        let boolean = go::boolean(text).filter(|_| flag.placeholder.is_none());
        Value {
            flag,
            text: boolean.map_or_else(|| text.to_owned(), |boolean| boolean.to_string()),
            origin: origin.to_owned(),
        }
    }

    pub(crate) fn parse<T>(
        &self,
        parse: impl Fn(&str) -> Option<T>,
        expected: &str,
    ) -> Result<T, Error> {
        parse(&self.text).ok_or_else(|| self.invalid(expected))
    }

    pub(crate) fn invalid(&self, expected: impl Into<String>) -> Error {
        Error::InvalidValue {
            origin: self.origin.clone(),
            value: self.text.clone(),
            expected: expected.into(),
        }
    }
}
