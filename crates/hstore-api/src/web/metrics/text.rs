//! An encoder for the Prometheus text format.

use std::fmt::{Display, Write as _};

use hstore_runtime::telemetry::metrics::Snapshot;

/// The type of a metric family.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

#[derive(Debug)]
pub(super) struct TextEncoder {
    buffer: String,
}

/// Label names and values. Values are written as they are, so external text must be escaped.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

impl TextEncoder {
    pub(super) fn new() -> TextEncoder {
        TextEncoder {
            buffer: String::with_capacity(64 * 1024),
        }
    }

    pub(super) fn into_string(self) -> String {
        self.buffer
    }

    /// Starts a metric family by writing its `HELP` and `TYPE` lines.
    pub(super) fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    /// Writes one sample of the current family.
    pub(super) fn sample(&mut self, name: &str, labels: Labels<'_>, value: impl Display) {
        self.buffer.push_str(name);
        for (index, (label, value)) in labels.iter().enumerate() {
            let separator = if index == 0 { '{' } else { ',' };
            write!(self.buffer, "{separator}{label}=\"{value}\"").expect(INFALLIBLE);
        }
        if !labels.is_empty() {
            self.buffer.push('}');
        }
        self.line(format_args!(" {value}"));
    }

    /// Writes a counter family with one unlabeled sample.
    pub(super) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Kind::Counter, help);
        self.sample(name, &[], value);
    }

    /// Writes a gauge family with one unlabeled sample.
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Kind::Gauge, help);
        self.sample(name, &[], value);
    }

    /// Writes one histogram of the current family.
    pub(super) fn histogram(&mut self, name: &str, labels: Labels<'_>, data: &Snapshot) {
        let bucket = format!("{name}_bucket");
        for (bound, count) in &data.buckets {
            let bound = bound.to_string();
            self.sample(
                &bucket,
                &[labels, &[("le", bound.as_str())]].concat(),
                count,
            );
        }
        self.sample(&bucket, &[labels, &[("le", "+Inf")]].concat(), data.count);
        self.sample(&format!("{name}_sum"), labels, data.sum);
        self.sample(&format!("{name}_count"), labels, data.count);
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.buffer, "{line}").expect(INFALLIBLE);
    }
}

/// Escapes external text for use as a label value.
pub(super) fn escape(value: &str) -> String {
    value
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('\n', r"\n")
}

const INFALLIBLE: &str = "writing to a String cannot fail";
