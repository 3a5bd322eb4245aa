//! Reports startup progress to the terminal, or through a pipe to the parent of a background node.

use std::io::{BufRead, IsTerminal as _};
use std::time::{Duration, Instant};

use hstore_core::error::ErrorCode;
use hstore_term::{CommandError, Exit, command_error, output};
use serde::{Deserialize, Serialize};

use crate::render::Banner;
use crate::render::Output;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A message to the parent process, sent as one line of JSON.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Report {
    Progress(String),
    /// The node keeps waiting for other nodes, so the parent should not.
    Waiting {
        reason: String,
        pid: u32,
    },
    Ready(Box<Banner>),
    Failed {
        code: String,
        exit: u8,
        #[serde(rename = "sentence")]
        message: String,
        hint: Option<String>,
    },
}

/// The destination of startup progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Sends `Report` messages to the parent process over stdout.
    Pipe,
    /// Prints progress to stderr and the banner to stdout.
    Terminal,
    /// Prints only the banner, as one JSON object on stdout.
    Json,
}

impl From<Output> for Progress {
    fn from(output: Output) -> Progress {
        match output {
            Output::Json => Progress::Json,
            Output::Table => Progress::Terminal,
        }
    }
}

impl Progress {
    pub(crate) fn report(self, text: &str) {
        match self {
            Progress::Pipe => send(&Report::Progress(text.to_owned())),
            Progress::Terminal => output::eprint_line(text),
            Progress::Json => {}
        }
    }

    /// Releases the parent of a background node that has to wait for other nodes, which the same
    /// terminal or script may start next. In the foreground, the log shows the reason.
    pub(crate) fn waiting(self, reason: &str) {
        if self == Progress::Pipe {
            let reason = reason.to_owned();
            let pid = std::process::id();
            send(&Report::Waiting { reason, pid });
        }
    }

    pub(crate) fn ready(self, banner: &Banner) {
        let mut banner = banner.clone();
        banner.token.take_if(|_| !self.shows_token());
        match self {
            Progress::Pipe => send(&Report::Ready(Box::new(banner))),
            Progress::Terminal if output::is_logged() => banner.log(),
            Progress::Terminal => output::print_line(banner),
            Progress::Json => output::print_line(
                serde_json::to_string(&banner).expect("the banner serializes to JSON"),
            ),
        }
    }

    /// Returns whether the reader of the banner wants the token. Redirected text often ends in a log.
    fn shows_token(self) -> bool {
        match self {
            Progress::Pipe => true,
            Progress::Terminal => std::io::stdout().is_terminal(),
            Progress::Json => !is_stdout_logged(),
        }
    }

    /// Sends a startup error to the parent process. In the other modes, `main` prints it.
    pub(crate) fn failed(self, error: &CommandError) {
        if self == Progress::Pipe {
            send(&Report::Failed {
                code: error.code.to_string(),
                exit: error.exit as u8,
                message: error.message().to_owned(),
                hint: error.hint_text().map(str::to_owned),
            });
        }
    }
}

/// Returns whether a service manager or container runtime stores the output, so that it must not
/// contain a token.
fn is_stdout_logged() -> bool {
    let is_supervised = ["JOURNAL_STREAM", "NOTIFY_SOCKET", "KUBERNETES_SERVICE_HOST"]
        .iter()
        .any(|variable| std::env::var_os(variable).is_some());
    std::process::id() == 1 || is_supervised && !std::io::stdout().is_terminal()
}

fn send(report: &Report) {
    let line = serde_json::to_string(report).expect("the report serializes to JSON");
    output::print_line(line);
}

/// Relays a background node's progress until it is ready, is waiting or has failed.
pub(crate) fn wait_until_ready(
    pipe: impl BufRead,
    progress: Progress,
) -> Result<Option<Banner>, CommandError> {
    for line in pipe.lines() {
        let Ok(line) = line else { break };
        match serde_json::from_str(&line) {
            Ok(Report::Progress(text)) => progress.report(&text),
            Ok(Report::Ready(banner)) => return Ok(Some(*banner)),
            Ok(Report::Waiting { reason, pid }) => {
                output::print_line(match progress {
                    Progress::Json => {
                        serde_json::json!({"waiting": reason, "pid": pid}).to_string()
                    }
                    _ => format!("process {pid} is waiting in the background: {reason}"),
                });
                return Ok(None);
            }
            Ok(Report::Failed {
                code,
                exit,
                message,
                hint,
            }) => {
                let known = ErrorCode::ALL.iter().find(|known| known.as_str() == code);
                let error = CommandError::new(*known.unwrap_or(&ErrorCode::Internal), message)
                    .exit(Exit::from_number(exit));
                return Err(match hint {
                    Some(hint) => error.hint(hint),
                    None => error,
                });
            }
            // Ignore unrelated output.
            Err(_other) => {}
        }
    }
    Err(command_error!(
        Internal,
        "the node exited during startup without reporting an error"
    )
    .hint("see server.log in the data directory"))
}

/// Returns a callback that logs how far etcd's files have been read.
pub(super) fn log_etcd_progress() -> impl FnMut(hstore_etcd_snapshot::Progress) {
    let mut reported = Instant::now();
    move |update| {
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            let done = output::bytes(update.done_bytes);
            let total = output::bytes(update.total_bytes);
            tracing::info!(%done, %total, "{}", update.step);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(report: &Report) -> String {
        serde_json::to_string(report).unwrap() + "\n"
    }

    #[test]
    fn error_round_trips_through_pipe() {
        let text = line(&Report::Progress("on it".to_owned()))
            + "noise\n"
            + &line(&Report::Failed {
                code: "data_unusable".to_owned(),
                exit: 6,
                message: "no".to_owned(),
                hint: Some("yes".to_owned()),
            });
        let error = wait_until_ready(text.as_bytes(), Progress::Json).unwrap_err();
        let expected = CommandError::new(ErrorCode::DataUnusable, "no")
            .exit(Exit::Permission)
            .hint("yes");
        assert_eq!(error, expected);
    }

    #[test]
    fn pipe_closed_before_ready_is_an_error() {
        let error = wait_until_ready(&b""[..], Progress::Json).unwrap_err();
        assert_eq!(error.code, ErrorCode::Internal);
    }
}
