//! The messages of runtime settings.

use prost::Message;

use crate::codec::registry::OptionMessage;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangeSettings {
    #[prost(uint64, optional, tag = "1")]
    pub(crate) expected: Option<u64>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) changes: Vec<SettingChange>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SettingChange {
    /// 0 for a cluster-wide setting.
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) key: u32,
    /// Absent to unset the setting.
    #[prost(message, optional, tag = "3")]
    pub(crate) value: Option<SettingValue>,
}

/// The setting's key determines which fields are present.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SettingValue {
    #[prost(uint64, optional, tag = "1")]
    pub(crate) number: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) other: Option<u64>,
    #[prost(string, optional, tag = "3")]
    pub(crate) text: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
#[allow(
    clippy::struct_field_names,
    reason = "settings and options are different lists"
)]
pub(crate) struct Settings {
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) settings: Vec<Setting>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) options: Vec<OptionMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Setting {
    /// 0 for a cluster-wide setting.
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) key: u32,
    #[prost(message, optional, tag = "3")]
    pub(crate) value: Option<SettingValue>,
    #[prost(uint64, tag = "4")]
    pub(crate) version: u64,
}
