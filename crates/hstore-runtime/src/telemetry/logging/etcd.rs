//! etcd's log format: a JSON object with `level`, `ts`, `caller`, `msg` and the event's fields.

use std::fmt;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

pub(super) struct EtcdFormat;

impl<S, N> FormatEvent<S, N> for EtcdFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        // etcd has no level below debug.
        let level = Level::DEBUG.min(*metadata.level()).as_str().to_lowercase();
        write!(writer, r#"{{"level":"{level}","ts":""#)?;
        SystemTime.format_time(&mut writer)?;
        let target = metadata.target();
        let line = metadata.line().unwrap_or(0);
        write!(writer, r#"","caller":"{target}:{line}""#)?;
        let mut fields = Fields(Vec::new());
        event.record(&mut fields);
        for (name, value) in fields.0 {
            match name {
                "message" => write!(writer, r#","msg":{value}"#),
                "caller" | "level" | "msg" | "ts" => write!(writer, r#","{name}_":{value}"#),
                _ => write!(writer, r#","{name}":{value}"#),
            }?;
        }
        writeln!(writer, "}}")
    }
}

struct Fields(Vec<(&'static str, Value)>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.push((field.name(), format!("{value:?}").into()));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.push((field.name(), value.into()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.push((field.name(), value.into()));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.push((field.name(), value.into()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.push((field.name(), value.into()));
    }
}
