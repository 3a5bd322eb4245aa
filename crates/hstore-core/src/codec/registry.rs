//! The encoding of named options and user functions, in commands and in the state.

use bytes::Bytes;
use prost::Message;

use super::{DecodeError, wire};
use crate::functions::Functions;
use crate::options::{ChangeOptions, Options, SetOption};
use crate::settings::{ChangeSettings, SettingsVersion};

/// An option. In a command, there is no version, and a missing value unsets it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct OptionMessage {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, optional, tag = "2")]
    value: Option<String>,
    #[prost(uint64, tag = "3")]
    version: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangeOptionsMessage {
    #[prost(message, optional, tag = "1")]
    settings: Option<wire::ChangeSettings>,
    #[prost(message, repeated, tag = "2")]
    options: Vec<OptionMessage>,
}

/// A function. In a command, there is no version, and a missing module removes the function.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FunctionMessage {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(super) module: Option<Bytes>,
    #[prost(uint64, tag = "3")]
    pub(super) version: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct FunctionsMessage {
    #[prost(uint64, tag = "1")]
    last_version: u64,
    #[prost(message, repeated, tag = "2")]
    functions: Vec<FunctionMessage>,
}

impl OptionMessage {
    pub(super) fn from_core(options: &Options) -> Vec<OptionMessage> {
        let options = options.values.iter();
        let messages = options.map(|(name, (value, version))| OptionMessage {
            name: name.clone(),
            value: Some(value.clone()),
            version: version.0,
        });
        messages.collect()
    }

    pub(super) fn try_into_core(messages: Vec<OptionMessage>) -> Result<Options, DecodeError> {
        let mut options = Options::default();
        for message in messages {
            let version = SettingsVersion(message.version);
            let set = options.set(message.into(), version);
            set.map_err(|_| DecodeError::Malformed("invalid option"))?;
        }
        Ok(options)
    }
}

impl From<OptionMessage> for SetOption {
    fn from(OptionMessage { name, value, .. }: OptionMessage) -> Self {
        SetOption { name, value }
    }
}

impl From<&ChangeOptions> for ChangeOptionsMessage {
    fn from(command: &ChangeOptions) -> Self {
        let options = command.options.iter().cloned();
        let options = options.map(|SetOption { name, value }| OptionMessage {
            name,
            value,
            version: 0,
        });
        ChangeOptionsMessage {
            settings: Some((&command.settings).into()),
            options: options.collect(),
        }
    }
}

impl TryFrom<ChangeOptionsMessage> for ChangeOptions {
    type Error = DecodeError;

    fn try_from(message: ChangeOptionsMessage) -> Result<Self, DecodeError> {
        let settings = message.settings.unwrap_or_default();
        Ok(ChangeOptions {
            settings: if settings.changes.is_empty() {
                ChangeSettings {
                    expected: settings.expected.map(SettingsVersion),
                    changes: Vec::new(),
                }
            } else {
                settings.try_into()?
            },
            options: message.options.into_iter().map(SetOption::from).collect(),
        })
    }
}

impl FunctionsMessage {
    /// Returns `None` if no function was ever added, so that the field is omitted.
    pub(crate) fn from_core(functions: &Functions) -> Option<FunctionsMessage> {
        let messages = functions.iter().map(|(name, function)| FunctionMessage {
            name: name.to_owned(),
            module: Some(function.module.clone()),
            version: function.version,
        });
        (functions.last_version > 0).then(|| FunctionsMessage {
            last_version: functions.last_version,
            functions: messages.collect(),
        })
    }

    pub(crate) fn try_into_core(
        message: Option<FunctionsMessage>,
    ) -> Result<Functions, DecodeError> {
        let message = message.unwrap_or_default();
        let mut functions = Functions {
            last_version: message.last_version,
            ..Functions::default()
        };
        for function in message.functions {
            let name = function.name;
            let version = function.version;
            let module = function.module.unwrap_or_default();
            if !(1..=message.last_version).contains(&version)
                || functions.insert(name, version, &module).is_err()
            {
                return Err(DecodeError::Malformed("invalid function"));
            }
        }
        Ok(functions)
    }
}
