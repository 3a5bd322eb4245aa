//! The result of checking a running etcd, as text and as JSON.

use hstore_term::{CommandError, ErrorCode, Exit, escape, output};
use serde::Serialize;
use serde_json::{Value, json};

use crate::args::Output;

const FAILED: &str = "failed";

#[derive(Default, Serialize)]
pub(super) struct Report {
    checks: Vec<Check>,
    pub(super) voters: Vec<String>,
    pub(super) order: Vec<Step>,
    pub(super) rehearsal: Value,
    pub(super) expected_pause_ms: Option<u64>,
}

#[derive(Serialize)]
struct Check {
    name: &'static str,
    status: &'static str,
    message: String,
    hint: Option<String>,
}

/// The members to replace at the same time.
#[derive(Serialize)]
pub(super) struct Step {
    pub(super) members: Vec<String>,
    pub(super) note: &'static str,
}

impl Report {
    pub(super) fn pass(&mut self, check: &'static str, message: impl Into<String>) {
        self.add(check, "ok", message.into(), None);
    }

    pub(super) fn warn(&mut self, check: &'static str, message: impl Into<String>) {
        self.add(check, "warning", message.into(), None);
    }

    pub(super) fn skip(&mut self, check: &'static str, scope: impl Into<String>) {
        self.add(check, "unchecked", scope.into(), None);
    }

    pub(super) fn fail(&mut self, check: &'static str, message: impl Into<String>, hint: &str) {
        self.add(check, FAILED, message.into(), Some(hint));
    }

    /// Records an error as a failed check.
    pub(super) fn require<T>(
        &mut self,
        check: &'static str,
        result: Result<T, CommandError>,
    ) -> Option<T> {
        if let Err(error) = &result {
            // The client's own hints for these codes are about `import-etcd`.
            let hint = match error.code {
                ErrorCode::Unreachable => Some("start the member, or add its URL to --endpoints"),
                ErrorCode::Compacted => Some("etcd compacted during the check; run it again"),
                ErrorCode::PermissionDenied => Some("pass --user or --cert with etcd's root role"),
                _ => error.hint_text(),
            };
            self.add(check, FAILED, error.message().to_owned(), hint);
        }
        result.ok()
    }

    fn add(
        &mut self,
        name: &'static str,
        status: &'static str,
        message: String,
        hint: Option<&str>,
    ) {
        let hint = hint.map(str::to_owned);
        self.checks.push(Check {
            name,
            status,
            message,
            hint,
        });
    }

    pub(super) fn print(mut self, output: Output) -> Exit {
        self.checks.sort_by_key(|check| check.status == "unchecked");
        let is_ready = self.checks.iter().all(|check| check.status != FAILED);
        if output.is_json() {
            let mut report = json!(self);
            report["result"] = json!(if is_ready { "ready" } else { "not_ready" });
            output::print_line(report);
        } else {
            self.print_text(is_ready);
        }
        if is_ready { Exit::Ok } else { Exit::Failure }
    }

    fn print_text(&self, is_ready: bool) {
        for check in &self.checks {
            let status = check.status;
            let message = escape::line(&check.message);
            output::print_line(format_args!("{status:11}{:14}{message}", check.name));
            for line in check.hint.iter().flat_map(|hint| hint.lines()) {
                output::print_line(format_args!("{:25}help: {line}", ""));
            }
        }
        if !is_ready {
            output::print_line("\nNot ready: correct the failures before you replace a member.");
            return;
        }
        output::print_line("\nNo check failed. Replace the members in this order:");
        for (number, Step { members, note }) in (1..).zip(&self.order) {
            let members = members.join(", ");
            output::print_line(format!("  {number}. {}: {note}", escape::line(&members)));
        }
        if let Some(pause_s) = self.expected_pause_ms.map(|ms| ms.div_ceil(1000)) {
            output::print_line(format_args!(
                "Expect writes to pause for about {pause_s} s, plus the time to restart a member."
            ));
        }
    }
}
