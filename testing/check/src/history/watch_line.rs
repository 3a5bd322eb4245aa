//! The JSON schema of a watch line (testing/check/history-format.md).

use bytes::Bytes;
use hstore_core::id::Revision;
use hstore_core::record::{Meta, Record};
use serde::{Deserialize, Serialize};

use super::json::{Json, convert, enums, is_default, structs};
use super::line::{KeysLine, RecordLine};
use super::text::Text;
use super::{ClientId, Event, Moment, Stream, Watch, WatchId, WatchMessage, WatchSpec};

structs! {
    Stream => StreamLine {
        invoked as "asked": Moment,
        start: Revision = default,
        ended: Option<Moment> = default,
        messages as "told": Vec<WatchMessage> = default,
    }
}

enums! {
    WatchMessage => MessageLine {
        Created { at: Moment, revision: Revision },
        Events { at: Moment, revision: Revision, events: Vec<Event>, more: bool = default },
        Progress { at: Moment, revision: Revision },
        Canceled {
            at: Moment,
            revision: Revision,
            compacted: Revision = default,
            denied: bool = default
        },
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WatchLine {
    id: WatchId,
    client: ClientId,
    keys: KeysLine,
    #[serde(default, skip_serializing_if = "is_default")]
    prev_kv: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    no_put: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    no_delete: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    fragment: bool,
    streams: Vec<StreamLine>,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum EventLine {
    Put {
        record: RecordLine,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        previous: Option<RecordLine>,
    },
    Delete {
        key: Text,
        #[serde(rename = "mod")]
        modified: i64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        previous: Option<RecordLine>,
    },
}

impl WatchLine {
    /// Returns whether any stream was canceled for lack of permission.
    pub(super) fn is_denied(&self) -> bool {
        let mut messages = self.streams.iter().flat_map(|stream| &stream.messages);
        messages.any(|message| matches!(message, MessageLine::Canceled { denied: true, .. }))
    }
}

impl Json for Watch {
    type Line = WatchLine;

    fn to_line(&self) -> WatchLine {
        let options = &self.request;
        WatchLine {
            id: self.id,
            client: self.client,
            keys: options.keys.to_line(),
            prev_kv: options.prev_kv,
            no_put: options.no_put,
            no_delete: options.no_delete,
            fragment: options.fragment,
            streams: self.streams.to_line(),
        }
    }

    fn from_line(line: WatchLine) -> Watch {
        Watch {
            id: line.id,
            client: line.client,
            request: WatchSpec {
                keys: Json::from_line(line.keys),
                prev_kv: line.prev_kv,
                no_put: line.no_put,
                no_delete: line.no_delete,
                fragment: line.fragment,
            },
            streams: Json::from_line(line.streams),
        }
    }
}

impl Json for Event {
    type Line = EventLine;

    fn to_line(&self) -> EventLine {
        let previous = self.previous.to_line();
        if self.record.meta.is_tombstone() {
            EventLine::Delete {
                key: Text(self.record.key.clone()),
                modified: self.record.meta.mod_revision.0,
                previous,
            }
        } else {
            EventLine::Put {
                record: self.record.to_line(),
                previous,
            }
        }
    }

    fn from_line(line: EventLine) -> Event {
        match line {
            EventLine::Put { record, previous } => Event {
                record: Json::from_line(record),
                previous: Json::from_line(previous),
            },
            EventLine::Delete {
                key,
                modified,
                previous,
            } => Event {
                record: Record {
                    key: key.0,
                    value: Bytes::new(),
                    meta: Meta {
                        mod_revision: Revision(modified),
                        ..Meta::default()
                    },
                },
                previous: Json::from_line(previous),
            },
        }
    }
}
