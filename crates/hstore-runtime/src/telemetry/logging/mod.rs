//! Configures the log format and destination: stderr, or a file if the node does not own the
//! terminal. Data is never written to the log.
//!
//! Invariant: a server's log is queued, so its destination can neither block nor end the node.

mod etcd;
mod file;
mod filter;
mod notice;
mod recent;

use std::io::{self, IsTerminal as _};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use hstore_term::output;
use hstore_term::sink::{self, Sink};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload::Handle;
use tracing_subscriber::util::SubscriberInitExt as _;

use self::etcd::EtcdFormat;
pub use self::file::LogFile;
use self::recent::CaptureLayer;
pub use self::recent::{LogPage, LogRecord, RECENT, RecentLogs};

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Text,
}

/// The log file of a node without a terminal.
pub const FILE: &str = "server.log";

/// Returns whether `text` is a valid `log-level` setting.
pub fn is_filter(text: &str) -> bool {
    filter::parse(text).is_some()
}

/// Initializes logging to `file`, or to stderr if there is none. Later calls have no effect.
pub fn start(configured: &str, format: LogFormat, file: Option<LogFile>) {
    start_as(configured, Some(format), file, direct_writer);
}

/// Like [`start`], but no event waits for the destination. The process must call [`sink::flush`]
/// before it ends. Without a `format`, the log has etcd's, and includes the messages for the terminal.
pub fn start_queued(configured: &str, format: Option<LogFormat>, file: Option<LogFile>) {
    start_as(configured, format, file, queued_writer);
}

/// Returns the number of lines that the queued log has dropped.
pub fn dropped_lines() -> u64 {
    SINK.get().map_or(0, |sink| sink.dropped())
}

/// The destination of the queued log.
static SINK: OnceLock<Arc<Sink>> = OnceLock::new();

type NewWriter = fn(Option<LogFormat>, Option<LogFile>) -> BoxMakeWriter;

fn direct_writer(_format: Option<LogFormat>, file: Option<LogFile>) -> BoxMakeWriter {
    match file {
        Some(file) => BoxMakeWriter::new(Mutex::new(file)),
        None => BoxMakeWriter::new(io::stderr),
    }
}

fn queued_writer(format: Option<LogFormat>, file: Option<LogFile>) -> BoxMakeWriter {
    let started = match file {
        None => sink::queue_streams(None),
        Some(file) if file.captures_stderr => Sink::start(file).inspect(|sink| {
            // If this fails, stdout and stderr are still written directly.
            let _no_thread = sink::queue_streams(Some(Arc::clone(sink)));
        }),
        // The shell keeps the streams, because its output must be neither delayed nor dropped.
        Some(file) => Sink::start(file),
    };
    match started {
        Ok(sink) => {
            sink.set_notice(notice::in_format(format));
            BoxMakeWriter::new(Arc::clone(SINK.get_or_init(|| sink)))
        }
        Err(error) => {
            output::eprint_line(format_args!(
                "warning: cannot start the log's thread: {error}"
            ));
            direct_writer(format, None)
        }
    }
}

fn start_as(
    configured: &str,
    own_format: Option<LogFormat>,
    file: Option<LogFile>,
    new_writer: NewWriter,
) {
    if SET_LEVEL.get().is_some() {
        return;
    }
    let is_stderr = file.is_none();
    let writer = new_writer(own_format, file);
    if own_format.is_none() && is_stderr {
        output::redirect_to_log();
    }
    let is_valid = is_filter(configured);
    let level = if is_valid { configured } else { "info" }.to_owned();
    let filter = filter::parse(&level).expect("the level was validated");
    let ansi = is_stderr && output::color_enabled(io::stderr().is_terminal());
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        // The library would report a failed write with `eprintln!`, which panics on a closed pipe.
        .log_internal_errors(false)
        .with_ansi(ansi);
    let started = match own_format {
        None => {
            let builder = builder.event_format(EtcdFormat).with_filter_reloading();
            register_reload(builder.reload_handle(), level);
            builder.finish().with(CaptureLayer).try_init()
        }
        Some(LogFormat::Text) => {
            let builder = builder.with_filter_reloading();
            register_reload(builder.reload_handle(), level);
            builder.finish().with(CaptureLayer).try_init()
        }
        Some(LogFormat::Json) => {
            let builder = builder.json().flatten_event(true).with_filter_reloading();
            register_reload(builder.reload_handle(), level);
            builder.finish().with(CaptureLayer).try_init()
        }
    };
    if let Err(error) = started {
        output::eprint_line(format_args!("cannot initialize logging: {error}"));
    }
    if !is_valid {
        tracing::warn!(
            value = configured,
            "ignoring the invalid log level in settings.toml; start the node with --log-level"
        );
    }
}

/// Changes the log level. `None` restores the level from startup.
pub fn set_level(level: Option<&str>) {
    if let Some(set) = SET_LEVEL.get() {
        set(level);
    }
}

type SetLevel = Box<dyn Fn(Option<&str>) + Send + Sync>;

/// Reloads the filter of the process-wide subscriber.
static SET_LEVEL: OnceLock<SetLevel> = OnceLock::new();

fn register_reload<S: 'static>(handle: Handle<EnvFilter, S>, initial: String) {
    let current = Mutex::new(initial.clone());
    let set = move |level: Option<&str>| {
        let level = level.unwrap_or(&initial);
        let mut current = current.lock().unwrap_or_else(PoisonError::into_inner);
        if *current == level {
            return;
        }
        level.clone_into(&mut current);
        // Earlier versions accepted, and replicated, any word as a level.
        let Some(filter) = filter::parse(level) else {
            tracing::warn!(
                value = level,
                "ignoring an invalid log level; replace it with `config set log-level`"
            );
            return;
        };
        match handle.reload(filter) {
            Ok(()) => tracing::info!(value = level, "changed the log level"),
            Err(error) => tracing::warn!(value = level, %error, "cannot change the log level"),
        }
    };
    // If logging is initialized twice, the first subscriber stays in effect.
    let _already_set = SET_LEVEL.set(Box::new(set));
}
