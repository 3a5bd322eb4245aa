//! `logs`: prints a node's log file or, without access to one, the lines in the node's memory.

mod file;

use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use hstore_backup::restore::timestamp;
use hstore_client::v1::LogLine;
use hstore_client::{AdminClient, MemberRef};
use hstore_core::error::IoContext as _;
use hstore_runtime::StartRecord;
use hstore_runtime::telemetry::logging;
use hstore_term::{CommandError, ErrorCode, Exit, command_error, escape, output};
use serde_json::json;
use tokio::time::sleep;

use self::file::Tail;
use crate::args::{Logs, Output};
use crate::reach::connect::connect_member;
use crate::reach::discover::is_auth_error;
use crate::reach::registry::member_ref;
use crate::reach::target::{self, Scope, Target};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

const OTHER_LOGS: &str = "without --detach or --shell, a node logs to its terminal or its service: \
                          try journalctl -u hstore, docker logs or kubectl logs";

pub(super) async fn run(args: &Logs, output: Output) -> Result<Exit, CommandError> {
    let host = args.selector.host.as_deref();
    let cluster = args.selector.cluster.as_deref();
    let target = match &args.node {
        Some(node) => target::find(node, host, cluster, Scope::DefaultHost).await?,
        None => target::find_host(host.unwrap_or_default(), cluster, Scope::DefaultHost).await?,
    };
    let is_detached = |data| {
        StartRecord::read(data)
            .ok()
            .flatten()
            .is_some_and(|it| it.detached)
    };
    let has_file = |data: &Path| data.join(logging::FILE).exists();
    let mut printer = Printer {
        output,
        error: None,
    };
    match &target {
        Target::Stopped(node) if !has_file(&node.data) => {
            let name = &node.name;
            return Err(command_error!(
                NodeNotFound,
                "node {name} is stopped, and has no log file"
            )
            .hint(OTHER_LOGS));
        }
        Target::Stopped(node) => {
            if !is_detached(&node.data) {
                printer.note(&format!("this file may lack the last run; {OTHER_LOGS}"));
            }
            print_file(&node.data, args, &mut printer).await?;
        }
        Target::Running(node) if is_detached(&node.data) && has_file(&node.data) => {
            print_file(&node.data, args, &mut printer).await?;
        }
        Target::Running(node) => print_recent(&member_ref(node), args, &mut printer).await?,
        Target::Remote(member) => {
            let name = &member.name;
            let hint = format!("if it has exited, run hstore-server logs {name} on its own host");
            print_recent(member, args, &mut printer)
                .await
                .map_err(|error| match error.code {
                    ErrorCode::Unreachable => error.hint(hint),
                    _ => error,
                })?;
        }
    }
    let error = printer
        .error
        .filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
    Ok(error
        .map_or(Ok(Exit::Ok), Err)
        .io_context("standard output")?)
}

async fn print_file(data: &Path, args: &Logs, printer: &mut Printer) -> Result<(), CommandError> {
    let path = data.join(logging::FILE);
    let mut tail = Tail::open(&path, args.lines.into()).io_context(path.display())?;
    while printer.error.is_none() {
        match tail.next_line(args.follow).io_context(path.display())? {
            Some(line) => printer.print(&line),
            None if args.follow => sleep(POLL_INTERVAL).await,
            None => break,
        }
    }
    Ok(())
}

async fn print_recent(
    member: &MemberRef,
    args: &Logs,
    printer: &mut Printer,
) -> Result<(), CommandError> {
    let node = connect_member(member).await?;
    // To the node, 0 means its default.
    let mut lines = node.logs(0, args.lines.max(1)).await?.lines;
    for line in lines.iter().take(args.lines as usize) {
        printer.print(&format_line(line));
    }
    let mut last = lines.pop();
    let mut connection = Some(node);
    while args.follow && printer.error.is_none() {
        sleep(POLL_INTERVAL).await;
        let was_connected = connection.is_some();
        let poll = async {
            let node = match connection.take() {
                Some(node) => node,
                None => connect_member(&member.or_successor()).await?,
            };
            print_after(&node, &mut last, printer).await.map(|()| node)
        };
        match poll.await {
            Ok(node) => connection = Some(node),
            Err(error) if was_connected => printer.note(&format!("{error}; reconnecting")),
            Err(error) if is_auth_error(error.code) => return Err(error),
            Err(_still_down) => {}
        }
    }
    Ok(())
}

/// Prints the lines after `last`. A restart resets the numbers, so that line is fetched and compared.
async fn print_after(
    node: &AdminClient,
    last: &mut Option<LogLine>,
    printer: &mut Printer,
) -> Result<(), CommandError> {
    let number = last.as_ref().map_or(0, |line| line.number);
    let mut page = node.logs(number.saturating_sub(1), u32::MAX).await?;
    let is_continued = last.is_some() && page.lines.first() == last.as_ref();
    if page.missed > 0 {
        printer.note("some lines were dropped before they could be read");
    } else if !is_continued {
        page = node.logs(0, u32::MAX).await?;
    }
    for line in &page.lines[usize::from(is_continued)..] {
        printer.print(&format_line(line));
    }
    *last = page.lines.pop();
    Ok(())
}

fn format_line(line: &LogLine) -> String {
    let time = timestamp::format(line.time_ms.saturating_mul(1000));
    format!("{time} {:>5} {}: {}", line.level, line.target, line.text)
}

struct Printer {
    output: Output,
    /// Ends `--follow`, as after `| head`.
    error: Option<io::Error>,
}

impl Printer {
    fn print(&mut self, line: &str) {
        let line = if self.output.is_json() {
            &json!({ "line": line }).to_string()
        } else {
            line
        };
        if let Err(error) = writeln!(io::stdout(), "{}", escape::line(line)) {
            self.error = Some(error);
        }
    }

    fn note(&self, text: &str) {
        if self.output.is_json() {
            output::eprint_line(json!({ "note": text }));
        } else {
            output::eprint_line(format_args!("note: {text}"));
        }
    }
}
