//! The command of `export --watch`.
//!
//! Invariant: after the files have changed, the command is repeated until it has succeeded.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use hstore_client::Revision;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::args::ExportWatch;
use crate::failure::Failure;
use crate::render;
use crate::run::Context;
use crate::run::child::{GRACE, Job, supervise};
use crate::run::signals::Signals;

const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_mins(1);
/// When a command that still runs is first reported. After that, it is every `DELAY_MAX`.
const SLOW_TIME: Duration = Duration::from_secs(10);

pub(super) struct Reload<'a> {
    context: &'a Context,
    args: &'a ExportWatch,
    pub(super) signals: Signals,
    /// The revision of the files.
    revision: Revision,
    /// When to repeat a failed command.
    due: Option<Instant>,
    delay: Duration,
    has_run: bool,
}

impl<'a> Reload<'a> {
    pub(super) fn new(context: &'a Context, args: &'a ExportWatch, signals: Signals) -> Reload<'a> {
        Reload {
            context,
            args,
            signals,
            revision: Revision(0),
            due: None,
            delay: DELAY_MIN,
            has_run: false,
        }
    }

    /// Runs the command for new files.
    pub(super) async fn start(&mut self, revision: Revision) -> Result<(), Failure> {
        self.revision = revision;
        self.delay = DELAY_MIN;
        if self.args.command.is_empty() {
            return Ok(());
        }
        self.run().await
    }

    /// Awaits `work`, which must change no file, and repeats a failed command meanwhile.
    pub(super) async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                // Work that is always ready must not starve the signals.
                biased;
                _ = self.signals.next() => return Err(Failure::interrupted("")),
                result = &mut work => return Ok(result),
                () = sleep_until(self.due.unwrap_or_else(Instant::now)), if self.due.is_some() => {}
            }
            self.run().await?;
        }
    }

    async fn run(&mut self) -> Result<(), Failure> {
        let job = Job {
            words: &self.args.command,
            env: vec![("HSTORE_WATCH_REVISION", self.revision.to_string().into())],
            input: Some(Bytes::new()),
            grace: GRACE,
            may_leave_processes: true,
            runs_alone: false,
        };
        let limit = self.args.reload_timeout.unwrap_or(Duration::MAX);
        let reporting = report_delay(self.context, self.revision);
        let expiry = async {
            let _elapsed = timeout(limit, reporting).await;
            Failure::Timeout(format!("the command did not end within {limit:?}"))
        };
        self.due = None;
        match supervise(job, &mut self.signals, expiry).await {
            _ if self.signals.last.is_some() => return Err(Failure::interrupted("")),
            Err(failure @ Failure::Spawn { .. }) if !self.has_run => return Err(failure),
            Err(failure) => {
                let revision = self.revision;
                let delay = self.delay;
                let note = format!("rev {revision}: {failure}; repeating it in {delay:?}");
                render::note(self.context.view.format, &note);
                self.due = Some(Instant::now() + delay);
                self.delay = DELAY_MAX.min(2 * delay);
            }
            Ok(()) => {}
        }
        self.has_run = true;
        Ok(())
    }
}

/// Says periodically that the command is holding up the updates. Never returns.
async fn report_delay(context: &Context, revision: Revision) {
    let start = Instant::now();
    sleep(SLOW_TIME).await;
    loop {
        let note = format!(
            "rev {revision}: the command has run for {} s, and no file is updated until it ends; \
             --reload-timeout sets a limit",
            start.elapsed().as_secs()
        );
        render::note(context.view.format, &note);
        sleep(DELAY_MAX).await;
    }
}
