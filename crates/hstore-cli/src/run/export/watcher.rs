//! `export --watch`: updates the files whenever their keys change.
//!
//! The watch only triggers updates. Each update compares all keys at one revision.
//!
//! Invariant: while an update is rejected, the files stay as they are, and the log says so again
//! every `REJECTED_RETRY`.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::files::Exporter;
use super::mirror::Mirror;
use super::reload::Reload;
use crate::failure::Failure;
use crate::render;
use crate::report::Data;
use crate::run::reconcile::{self, Link, Program};
use crate::run::selection::jitter;
use crate::run::signals::Signals;

/// A check can also fail for a reason that passes, such as a name server that is down.
const REJECTED_RETRY: Duration = Duration::from_mins(1);
/// The shortest pause between two searches for a deleted file.
const SEARCH_PAUSE: Duration = Duration::from_secs(5);

pub(super) async fn run(exporter: Exporter<'_>, link: &mut Link<'_>) -> Result<Data, Failure> {
    let reload = Reload::new(exporter.context, &exporter.args.follow, Signals::listen()?);
    let mut watcher = Watcher {
        exporter,
        reload,
        is_stale: true,
        is_first: true,
    };
    match reconcile::run(&mut watcher, link).await {
        // Its sender may expect a reload, so a supervisor must not see a clean exit.
        Err(Failure::Interrupted(_)) if watcher.reload.signals.last == Some(Signal::HUP) => Err(
            Failure::interrupted("ended by SIGHUP; the files are no longer updated"),
        ),
        Ok(()) | Err(Failure::Interrupted(_)) => Ok(Data::Nothing),
        Err(failure) => Err(failure),
    }
}

struct Watcher<'a> {
    exporter: Exporter<'a>,
    reload: Reload<'a>,
    /// Whether the command must run even if the next update changes no file.
    is_stale: bool,
    /// Whether no update has been tried yet.
    is_first: bool,
}

impl Watcher<'_> {
    /// Updates the files and runs the command. Returns false if the keys are rejected.
    async fn update(&mut self, link: &mut Link<'_>) -> Result<bool, Failure> {
        let Watcher {
            exporter, reload, ..
        } = self;
        if !std::mem::take(&mut self.is_first) {
            reload.wait(jitter(exporter.args.follow.jitter)).await?;
        }
        let update = reload.signals.interrupt("", exporter.update(link)).await;
        // A failed commit may have replaced some files.
        self.is_stale |= matches!(update, Err(Failure::Io { .. }));
        if let Err(failure @ Failure::Usage(_)) = &update {
            let revision = link.found.revision();
            exporter.note(&format!(
                "rev {revision} is rejected, so no file changes: {failure}"
            ));
            link.accept_if_same();
            return Ok(false);
        }
        let (revision, has_changed) = update?;
        if std::mem::take(&mut self.is_stale) || has_changed {
            let exported = Data::Exported {
                pairs: exporter.pairs,
                revision: revision.0,
            };
            // The service needs its reload even if the reader of the log has ended.
            let _may_be_closed = render::print(exporter.context.view, &exported);
            reload.start(revision).await?;
        }
        Ok(true)
    }
}

impl Program for Watcher<'_> {
    const CONSEQUENCE: &'static str = "keeping the files";

    async fn follow(&mut self, link: &mut Link<'_>) -> Result<(), Failure> {
        // After a rollback, the same revision may have another value.
        self.exporter.mirror.forget_revisions();
        loop {
            let is_current = self.update(link).await?;
            let Exporter {
                selection, mirror, ..
            } = &self.exporter;
            let next = async {
                tokio::select! {
                    result = selection.next_burst(link, link.found.revision()) => result,
                    () = lost_file(mirror), if is_current => Ok(()),
                    () = sleep(REJECTED_RETRY), if !is_current => Ok(()),
                }
            };
            self.reload.wait(next).await??;
        }
    }

    async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.reload.wait(work).await
    }
}

/// Waits until a file has been deleted. The search takes at most a hundredth of the time.
async fn lost_file(mirror: &Mirror) {
    let mut cost = Duration::ZERO;
    loop {
        sleep(SEARCH_PAUSE.max(100 * cost)).await;
        let start = Instant::now();
        if mirror.has_lost_file() {
            return;
        }
        cost = start.elapsed();
    }
}
