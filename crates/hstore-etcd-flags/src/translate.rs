//! Converts options to hstore settings. Addresses and membership are in `cluster`.

use std::net::IpAddr;
use std::time::Duration;

use hstore_term::text::split_list;
use hstore_term::units::format_duration;

use crate::defaults::{QUOTA, TOKEN_IDLE_TIMEOUT};
use crate::input::{Options, Value};
use crate::table::Handling;
use crate::{Error, cluster, defaults, go, security};

/// The ranges of hstore's settings. etcd accepts any value, so one outside is replaced.
const REQUEST_BYTES: (u64, u64) = (1 << 10, 32 << 20);
const KEY_BYTES_MAX: u64 = 8 << 20;
const TXN_OPS: (u64, u64) = (1, 65_536);
const TOKEN_SECONDS: (u64, u64) = (0, 3650 * 24 * 3600);
const INTERVAL_MAX: Duration = Duration::from_hours(24);
const RETENTION_HOURS_MAX: u64 = 99 * 365 * 24;

/// The hstore equivalent of an etcd command line.
#[derive(Debug, Default)]
pub struct Translation {
    /// The command to run.
    pub start: Start,
    /// The settings, each at most once.
    pub settings: Vec<Setting>,
    /// Descriptions of the options that have no effect, or a different one than in etcd.
    pub warnings: Vec<String>,
}

/// How a node with an empty data directory starts. A node with data always resumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// Like `hstore-server start`.
    #[default]
    Bootstrap,
    /// Like `hstore-server join`.
    Join,
}

/// The value of an hstore setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The name of the setting.
    pub key: &'static str,
    /// The value in hstore's syntax.
    pub value: String,
    /// The etcd flag, variable or file key as it was written, or `None` for etcd's default.
    pub origin: Option<String>,
}

impl Options {
    /// Translates the options. `is_member` is whether the data directory already belongs to a
    /// cluster; as in etcd, the `--initial-cluster` flags are then not checked.
    pub fn translate(&self, is_member: bool) -> Result<Translation, Error> {
        let mut out = Translation {
            warnings: self.warnings.clone(),
            ..Translation::default()
        };
        for value in self.values.values() {
            let origin = value.origin.clone();
            let reason = value.flag.row.note;
            match value.flag.row.handling {
                Handling::Copied => out.set(value.flag.name, &value.text, Some(value)),
                Handling::RefusedWithoutData if !is_member => {
                    return Err(Error::Refused { origin, reason });
                }
                Handling::Ignored | Handling::RefusedWithoutData => {
                    out.warnings.push(format!("{origin} is ignored: {reason}"));
                }
                Handling::RefusedUnless(default) if value.text != default => {
                    return Err(Error::Refused { origin, reason });
                }
                Handling::Translated | Handling::RefusedUnless(_) => {}
            }
        }
        out.set("name", self.name(), self.get("name"));
        out.set("data", self.data_dir().display(), self.get("data-dir"));
        cluster::translate(self, is_member, &mut out)?;
        security::translate(self, &mut out)?;
        self.timing(&mut out)?;
        self.limits(&mut out)?;
        self.compaction(&mut out)?;
        self.streams(&mut out)?;
        self.allowed_hosts(&mut out);
        self.diagnostics(&mut out)?;
        defaults::fill(&mut out);
        Ok(out)
    }

    fn timing(&self, out: &mut Translation) -> Result<(), Error> {
        let heartbeat = self.get("heartbeat-interval");
        let election = self.get("election-timeout");
        let milliseconds = |value: Option<&Value>, default| {
            let parse = |text: &str| go::integer(text).filter(|ms| (1..=50_000).contains(ms));
            let expected = "use a number of milliseconds from 1 to 50000";
            value.map_or(Ok(default), |value| value.parse(parse, expected))
        };
        let heartbeat_ms = milliseconds(heartbeat, 100)?;
        let election_ms = milliseconds(election, 1000)?;
        if let Some(value) = election.or(heartbeat)
            && election_ms < 5 * heartbeat_ms
        {
            return Err(value.invalid(format!(
                "the election timeout ({election_ms} ms) must be at least five times the heartbeat \
                 interval ({heartbeat_ms} ms)"
            )));
        }
        if let Some(Value { origin, .. }) = heartbeat.filter(|_| heartbeat_ms < 10) {
            out.warnings.push(format!("{origin} is raised to 10 ms"));
        }
        let heartbeat_ms = heartbeat_ms.max(10);
        // An hstore follower waits for about twice its `election` setting.
        let election_ms = (election_ms / 2).max(3 * heartbeat_ms).max(50);
        out.set("heartbeat", format!("{heartbeat_ms}ms"), heartbeat);
        out.set("election", format!("{election_ms}ms"), election);
        Ok(())
    }

    fn limits(&self, out: &mut Translation) -> Result<(), Error> {
        let flag = "quota-backend-bytes";
        if let Some(bytes) = self.integer(flag)? {
            let quota = match bytes {
                0 => QUOTA.to_owned(),
                ..0 => "off".to_owned(),
                _ => bytes.to_string(),
            };
            out.set("quota-bytes", quota, self.get(flag));
        }
        let flag = "max-request-bytes";
        if let Some(bytes) = self.limit(flag, REQUEST_BYTES, out)? {
            out.set(flag, bytes, self.get(flag));
            out.set("max-key-bytes", bytes.min(KEY_BYTES_MAX), self.get(flag));
        }
        if let Some(count) = self.limit("max-txn-ops", TXN_OPS, out)? {
            out.set("max-txn-ops", count, self.get("max-txn-ops"));
        }
        let flag = "max-concurrent-streams";
        // In etcd, both of these mean no limit.
        if let Some(count) = self
            .limit(flag, (0, u32::MAX.into()), out)?
            .filter(|count| ![0, u64::from(u32::MAX)].contains(count))
        {
            out.set(flag, count, self.get(flag));
        }
        if let Some(seconds) = self.limit("auth-token-ttl", TOKEN_SECONDS, out)? {
            let timeout = match seconds {
                0 => TOKEN_IDLE_TIMEOUT.to_owned(),
                _ => format!("{seconds}s"),
            };
            out.set(
                "auth-token-idle-timeout",
                timeout,
                self.get("auth-token-ttl"),
            );
        }
        Ok(())
    }

    fn compaction(&self, out: &mut Translation) -> Result<(), Error> {
        let by_revision = match self.get("auto-compaction-mode") {
            Some(mode) if mode.text == "revision" => true,
            Some(mode) if mode.text != "periodic" => {
                return Err(mode.invalid("use periodic or revision"));
            }
            _ => false,
        };
        let Some(retention) = self.get("auto-compaction-retention") else {
            return Ok(());
        };
        let history = match retention.text.parse::<u64>() {
            Ok(0) => "off".to_owned(),
            Ok(count) if by_revision => format!("{count} revisions"),
            Ok(hours) => format!(
                "{}h",
                out.clamp(hours, (0, RETENTION_HOURS_MAX), Some(retention))
            ),
            Err(_) => match retention.parse(go::duration, "use a number, or a duration like 5m")? {
                Duration::ZERO => "off".to_owned(),
                // etcd keeps one revision per nanosecond of the duration, so it never compacts.
                _ if by_revision => {
                    let origin = &retention.origin;
                    out.warnings.push(format!(
                        "{origin} is ignored: the mode revision needs a number, not a duration"
                    ));
                    "off".to_owned()
                }
                age => {
                    let range = (Duration::ZERO, Duration::from_hours(RETENTION_HOURS_MAX));
                    format_duration(
                        out.clamp(age, range, Some(retention))
                            .max(Duration::from_secs(1)),
                    )
                }
            },
        };
        out.set("auto-compaction", history, Some(retention));
        Ok(())
    }

    fn streams(&self, out: &mut Translation) -> Result<(), Error> {
        let flag = "watch-progress-notify-interval";
        if let Some(interval) = self.duration(flag)?.filter(|interval| !interval.is_zero()) {
            let interval = out.clamp(interval, (Duration::ZERO, INTERVAL_MAX), self.get(flag));
            // etcd has the same minimum.
            let interval = format_duration(interval.max(Duration::from_millis(100)));
            out.set("watch-progress-interval", interval, self.get(flag));
        }
        let keepalive = [
            ("keepalive-interval", "grpc-keepalive-interval"),
            ("keepalive-timeout", "grpc-keepalive-timeout"),
        ];
        for (_, flag) in keepalive {
            if self.duration(flag)? == Some(Duration::ZERO) {
                out.set("keepalive-interval", "off", self.get(flag));
                return Ok(());
            }
        }
        for (key, flag) in keepalive {
            if let Some(duration) = self.duration(flag)? {
                let duration = out.clamp(duration, (Duration::ZERO, INTERVAL_MAX), self.get(flag));
                let duration = format_duration(duration.max(Duration::from_secs(1)));
                out.set(key, duration, self.get(flag));
            }
        }
        Ok(())
    }

    fn allowed_hosts(&self, out: &mut Translation) {
        let Some(list) = self.text("host-whitelist") else {
            return;
        };
        let mut names: Vec<&str> = split_list(list).collect();
        if names.contains(&"*") {
            names = vec!["*"];
        }
        // hstore always accepts IP addresses, since DNS rebinding needs a name.
        names.retain(|name| name.trim_matches(['[', ']']).parse::<IpAddr>().is_err());
        out.set("allowed-hosts", names.join(","), self.get("host-whitelist"));
    }

    fn diagnostics(&self, out: &mut Translation) -> Result<(), Error> {
        if self.text("debug") == Some("true") {
            out.set("log-level", "debug", self.get("debug"));
        } else if let Some(value) = self.get("log-level") {
            let level = match value.text.to_lowercase().as_str() {
                level @ ("debug" | "info" | "warn" | "error") => level.to_owned(),
                "dpanic" | "panic" | "fatal" => "error".to_owned(),
                _ => return Err(value.invalid("use debug, info, warn, error, panic or fatal")),
            };
            out.set("log-level", level, Some(value));
        }
        if let Some(value) = self.get("log-format") {
            let format = match value.text.as_str() {
                "json" => "etcd",
                "console" => "text",
                _ => return Err(value.invalid("use json or console")),
            };
            out.set("log-format", format, Some(value));
        } else if self.logs_text() {
            out.set("log-format", "text", self.get("logger"));
        }
        if let Some(Value { text, origin, .. }) = self.get("log-outputs").or(self.get("log-output"))
            && split_list(text).any(|output| !["default", "stderr"].contains(&output))
        {
            let warning = format!("{origin} is ignored: the log goes to stderr");
            out.warnings.push(warning);
        }
        let enabled = self.get("enable-distributed-tracing");
        if enabled.is_some_and(|value| value.text == "true") {
            let address = self.get("distributed-tracing-address");
            let host = address.map_or("localhost:4317", |value| &value.text);
            let url = format!("http://{host}");
            out.set("otlp-endpoint", url, address.or(enabled));
            let rate = "distributed-tracing-sampling-rate";
            let per_million = self.integer(rate)?.unwrap_or(0);
            out.set("trace-ratio", per_million as f64 / 1e6, self.get(rate));
        }
        Ok(())
    }

    fn integer(&self, flag: &str) -> Result<Option<i64>, Error> {
        let parse = |value: &Value| value.parse(go::integer, "use a whole number");
        self.get(flag).map(parse).transpose()
    }

    fn limit(
        &self,
        flag: &str,
        range: (u64, u64),
        out: &mut Translation,
    ) -> Result<Option<u64>, Error> {
        let parse = |value: &Value| value.parse(go::unsigned, "use a whole number, 0 or more");
        let number = self.get(flag).map(parse).transpose()?;
        Ok(number.map(|number| out.clamp(number, range, self.get(flag))))
    }

    fn duration(&self, flag: &str) -> Result<Option<Duration>, Error> {
        let parse = |value: &Value| value.parse(go::duration, "use a duration such as 5s");
        self.get(flag).map(parse).transpose()
    }
}

impl Translation {
    /// Returns the nearest value in a range, and warns if that is another one.
    fn clamp<T: Copy + Ord + std::fmt::Debug>(
        &mut self,
        value: T,
        (min, max): (T, T),
        from: Option<&Value>,
    ) -> T {
        let nearest = value.clamp(min, max);
        if let Some(Value { origin, .. }) = from.filter(|_| nearest != value) {
            let verb = if nearest < value { "lowered" } else { "raised" };
            self.warnings.push(format!(
                "{origin} is {verb} to {nearest:?}, the nearest value that hstore supports"
            ));
        }
        nearest
    }

    pub(crate) fn set(
        &mut self,
        key: &'static str,
        value: impl std::fmt::Display,
        from: Option<&Value>,
    ) {
        self.settings.push(Setting {
            key,
            value: value.to_string(),
            origin: from.map(|from| from.origin.clone()),
        });
    }
}
