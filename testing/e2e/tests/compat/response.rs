//! Normalizes responses into comparable lists of fields.
//!
//! Server-generated IDs, terms, sizes and addresses are compared by presence only. Revisions are
//! relative to the start of the case. Generated lease IDs are replaced by their index in the case.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use prost_reflect::{DynamicMessage, FieldDescriptor, ReflectMessage as _, Value};
use tonic::Status;

/// The responses of one server to one case.
pub(super) type Transcript = Vec<Response>;

/// Field values by path. Default values are omitted, as on the wire.
pub(super) type Fields = BTreeMap<String, String>;

#[derive(Debug)]
pub(super) struct Response {
    /// Index of the step that produced this response.
    pub(super) step: usize,
    /// `Service.Method`.
    pub(super) method: String,
    pub(super) fields: Fields,
}

impl Response {
    /// Returns the placeholder for a missing response.
    pub(super) fn none() -> Response {
        Response {
            step: 0,
            method: String::new(),
            fields: Fields::new(),
        }
    }
}

/// Fields that are compared by presence only.
const PRESENCE_ONLY: [&str; 19] = [
    "ResponseHeader.cluster_id",
    "ResponseHeader.member_id",
    "ResponseHeader.raft_term",
    "AuthenticateResponse.token",
    "HashKVResponse.hash",
    "HashResponse.hash",
    "Member.ID",
    "Member.clientURLs",
    "Member.name",
    "Member.peerURLs",
    "SnapshotResponse.remaining_bytes",
    "StatusResponse.dbSize",
    "StatusResponse.dbSizeInUse",
    "StatusResponse.leader",
    "StatusResponse.raftAppliedIndex",
    "StatusResponse.raftIndex",
    "StatusResponse.raftTerm",
    "AlarmMember.memberID",
    "SnapshotResponse.blob",
];

/// Fields that are compared relative to the revision at the start of the case.
const REVISIONS: [&str; 6] = [
    "revision",
    "create_revision",
    "mod_revision",
    "compact_revision",
    "hash_revision",
    "rev",
];

/// Returns whether `item` is a member that has never started, and so has no name. Members are
/// listed by random ID, so this serves as the sort key instead.
fn is_unstarted_member(item: &Value) -> bool {
    let member = item.as_message();
    let name = member
        .filter(|member| member.descriptor().name() == "Member")
        .and_then(|member| member.get_field_by_name("name"));
    name.is_some_and(|name| name.as_str() == Some(""))
}

/// Replaces server-specific values with comparable ones.
#[derive(Debug, Default)]
pub(super) struct Normalizer {
    /// The revision before the case.
    pub(super) base: i64,
    /// Server-generated lease IDs, in order of appearance.
    pub(super) leases: Vec<i64>,
}

impl Normalizer {
    /// Records a server-generated lease ID from a grant response or from the suffix of a lock key.
    pub(super) fn record_lease(&mut self, response: &DynamicMessage) {
        let generated = match response.descriptor().name() {
            "LeaseGrantResponse" => {
                let id = response.get_field_by_name("ID").map(Cow::into_owned);
                id.and_then(|id| id.as_i64())
            }
            "LockResponse" => {
                let key = response.get_field_by_name("key").map(Cow::into_owned);
                let key = key.and_then(|key| key.as_bytes().cloned());
                let text = key.map(|key| String::from_utf8_lossy(&key).into_owned());
                let end = text.as_deref().and_then(|text| text.rsplit_once('/'));
                end.and_then(|(_, id)| i64::from_str_radix(id, 16).ok())
            }
            _ => None,
        };
        if let Some(id) = generated
            && id > i64::from(u32::MAX)
            && !self.leases.contains(&id)
        {
            self.leases.push(id);
        }
    }

    pub(super) fn fields(&self, message: &DynamicMessage) -> Fields {
        let mut fields = Fields::new();
        self.add_message("", message, &mut fields);
        fields
    }

    /// Adds the fields of `message` to `fields`, prefixed with `path`.
    pub(super) fn add_message(&self, path: &str, message: &DynamicMessage, fields: &mut Fields) {
        for (field, value) in message.fields() {
            let path = join(path, field.name());
            match value {
                Value::List(items) => {
                    let mut items: Vec<&Value> = items.iter().collect();
                    items.sort_by_key(|item| is_unstarted_member(item));
                    for (index, item) in items.into_iter().enumerate() {
                        self.add(&format!("{path}[{index}]"), &field, item, fields);
                    }
                }
                value => self.add(&path, &field, value, fields),
            }
        }
        for unknown in message.unknown_fields() {
            let path = join(path, &format!("#{}", unknown.number()));
            fields.insert(path, "unknown field".to_owned());
        }
    }

    fn add(&self, path: &str, field: &FieldDescriptor, value: &Value, fields: &mut Fields) {
        if let Value::Message(message) = value {
            fields.insert(path.to_owned(), "{}".to_owned());
            return self.add_message(path, message, fields);
        }
        let full_name = format!("{}.{}", field.parent_message().name(), field.name());
        let text = match value {
            _ if PRESENCE_ONLY.contains(&full_name.as_str()) => "present".to_owned(),
            Value::I64(number) if REVISIONS.contains(&field.name()) && *number >= self.base => {
                format!("@{}", number - self.base)
            }
            // Written by an earlier case, whose outcome may have differed between the servers.
            Value::I64(number) if REVISIONS.contains(&field.name()) && *number > 0 => {
                "before the case".to_owned()
            }
            Value::I64(number) => match self.leases.iter().position(|lease| lease == number) {
                Some(index) => format!("lease {index}"),
                None => number.to_string(),
            },
            Value::Bytes(bytes) => self.replace_lease_ids(&bytes.escape_ascii().to_string()),
            Value::String(text) => self.replace_lease_ids(text),
            Value::Bool(flag) => flag.to_string(),
            Value::U64(number) => number.to_string(),
            Value::EnumNumber(number) | Value::I32(number) => number.to_string(),
            Value::U32(number) => number.to_string(),
            other => format!("{other:?}"),
        };
        fields.insert(path.to_owned(), abbreviate(&text));
    }

    /// Normalizes a string value of a JSON response.
    pub(super) fn json_text(&self, path: &str, text: &str) -> String {
        let name = path.rsplit('.').next().unwrap_or_default();
        let name = name.split('[').next().unwrap_or_default();
        let presence_only = PRESENCE_ONLY
            .iter()
            .any(|full_name| full_name.rsplit('.').next() == Some(name));
        if presence_only && (path.contains("header.") || path.starts_with("members[")) {
            return "present".to_owned();
        }
        match text.parse::<i64>() {
            Ok(number) if REVISIONS.contains(&name) && number >= self.base => {
                format!("@{}", number - self.base)
            }
            _ => abbreviate(text),
        }
    }

    /// Replaces hexadecimal lease IDs, which appear at the end of lock and election keys.
    fn replace_lease_ids(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (index, lease) in self.leases.iter().enumerate() {
            text = text.replace(&format!("{lease:x}"), &format!("<lease {index}>"));
        }
        text
    }
}

pub(super) fn failure(status: &Status) -> Fields {
    let text = format!("{:?}: {}", status.code(), status.message());
    Fields::from([(FAILURE.to_owned(), abbreviate(&text))])
}

/// The only field of an error response.
pub(super) const FAILURE: &str = "failure";

/// Returns the fields for an outcome that has no message, such as the end of a stream.
pub(super) fn marker(name: &str) -> Fields {
    Fields::from([(name.to_owned(), "true".to_owned())])
}

/// Returns whether two values match. A remaining TTL depends on timing, so it has a tolerance.
pub(super) fn values_match(method: &str, path: &str, ours: &str, theirs: &str) -> bool {
    const TOLERANCE_S: i64 = 2;
    if path == "TTL"
        && method != "Lease.LeaseGrant"
        && let (Ok(ours), Ok(theirs)) = (ours.parse::<i64>(), theirs.parse::<i64>())
    {
        return (ours - theirs).abs() <= TOLERANCE_S && (ours > 0) == (theirs > 0);
    }
    ours == theirs
}

pub(super) fn join(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

/// Abbreviates a long value to its prefix and length.
pub(super) fn abbreviate(text: &str) -> String {
    const LEN_MAX: usize = 200;
    if text.len() <= LEN_MAX {
        return text.to_owned();
    }
    let mut head: String = text.chars().take(LEN_MAX / 2).collect();
    write!(head, "... ({} bytes)", text.len()).expect("writing to a string succeeds");
    head
}
