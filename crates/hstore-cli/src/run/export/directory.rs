//! `export --dir`: writes each key as a file, once or whenever the keys change.
//!
//! The watch only triggers updates. Each update compares the whole prefix at one revision, so a
//! failover or a compaction needs no other handling.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hstore_client::Client;

use hstore_client::{ErrorCode, KeyRange, Read, Revision};
use tokio::time::{sleep, timeout};

use super::mirror::Mirror;
use super::tree;
use crate::args::Export;
use crate::failure::Failure;
use crate::report::Data;
use crate::run::child::{GRACE, Job, supervise};

use crate::run::signals::Signals;
use crate::run::{Context, past};
use crate::{render, text};

/// A burst ends after this time without a change, or after `BURST_TIME_MAX`.
const QUIET_TIME: Duration = Duration::from_millis(500);
const BURST_TIME_MAX: Duration = Duration::from_secs(10);
const TIMEOUT_MAX: Duration = Duration::from_mins(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The memory for the names, of which there are a few copies with `ENTRY_BYTES` of overhead each.
const NAMES_BYTES_MAX: usize = 32 << 20;
const ENTRY_BYTES: usize = 100;

struct Exporter<'a> {
    context: &'a Context,
    args: &'a Export,
    prefix: Bytes,
    dir: &'a Path,
    mirror: Mirror,
    /// The names that the last update could not write, with the reasons.
    skipped: BTreeSet<(Vec<u8>, &'static str)>,
}

pub(super) async fn run(
    context: &Context,
    args: &Export,
    prefix: Bytes,
    dir: &Path,
) -> Result<Data, Failure> {
    if dir.starts_with("~") {
        return Err(Failure::usage("~ is not expanded here; give the full path"));
    }
    let mirror = open(dir, &prefix, args)?;
    let mut exporter = Exporter {
        context,
        args,
        prefix,
        dir,
        mirror,
        skipped: BTreeSet::new(),
    };
    if args.directory.watch {
        return match exporter.follow().await {
            Ok(()) | Err(Failure::Interrupted(_)) => Ok(Data::Nothing),
            Err(failure) => Err(failure),
        };
    }
    let (Revision(revision), _has_changed) = exporter.update(&context.client).await?;
    match (exporter.mirror.file_count(), exporter.skipped.len()) {
        (pairs, 0) => Ok(Data::Exported { pairs, revision }),
        (pairs, skipped) => Err(Failure::Partial {
            summary: format!(
                "exported {} as of rev {revision}, and skipped {skipped}",
                text::count(pairs, "key")
            ),
            details: serde_json::json!({"pairs": pairs, "skipped": skipped, "revision": revision}),
        }),
    }
}

fn open(dir: &Path, prefix: &[u8], args: &Export) -> Result<Mirror, Failure> {
    Mirror::open(dir, prefix, args.directory.mode.unwrap_or(0o600))
        .map_err(|error| Failure::file(dir, error))
}

impl Exporter<'_> {
    async fn follow(&mut self) -> Result<(), Failure> {
        let (mut signals, mut is_first) = (Signals::listen()?, true);
        loop {
            let (revision, has_changed) = signals.interrupt("", self.update_with_retries()).await?;
            if std::mem::take(&mut is_first) || has_changed {
                render::print(
                    self.context.view,
                    &Data::Exported {
                        pairs: self.mirror.file_count(),
                        revision: revision.0,
                    },
                )?;
                self.run_command(revision, &mut signals).await?;
            }
            if signals.has_received {
                return Ok(());
            }
            signals.interrupt("", self.wait_for_burst(revision)).await?;
        }
    }

    async fn update_with_retries(&mut self) -> Result<(Revision, bool), Failure> {
        let (mut client, mut reported) = (self.context.client.clone(), None);
        // A failed commit may have replaced some files.
        let mut has_file_error = false;
        loop {
            let started_at = Instant::now();
            // Another cluster at the same address must not empty the directory.
            match async {
                self.context.cluster().await?;
                self.update(&client).await
            }
            .await
            {
                Err(failure)
                    if failure.code().is_retryable()
                        || matches!(
                            failure.code(),
                            ErrorCode::Compacted | ErrorCode::FileUnusable
                        ) =>
                {
                    let code = failure.code();
                    if reported.replace(code) != Some(code) {
                        self.note(&format!("keeping the files, and trying again: {failure}"));
                    }
                    has_file_error |= code == ErrorCode::FileUnusable;
                    if code == ErrorCode::Timeout {
                        // The link may be too slow for a large value.
                        let elapsed = started_at.elapsed();
                        client = client.with_timeout((2 * elapsed).min(TIMEOUT_MAX));
                    }
                    sleep(RETRY_PAUSE).await;
                }
                result => {
                    return result
                        .map(|(revision, has_changed)| (revision, has_changed || has_file_error));
                }
            }
        }
    }

    /// Waits until the keys may have changed after `revision`.
    async fn wait_for_burst(&self, revision: Revision) -> Result<(), Failure> {
        let mut watch = self
            .context
            .client
            .watch(KeyRange::prefix(&self.prefix))
            .from(revision.next())
            .begin();
        match watch.next().await {
            Ok(_first) => {
                let burst =
                    async { while let Ok(Ok(_)) = timeout(QUIET_TIME, watch.next()).await {} };
                let _elapsed = timeout(BURST_TIME_MAX, burst).await;
            }
            Err(error) if error.code() == ErrorCode::ClusterMismatch => return Err(error.into()),
            // The update reports an error that lasts.
            Err(_) => sleep(RETRY_PAUSE).await,
        }
        Ok(())
    }

    /// A failed command does not end the watch, because the next change may be the correction.
    async fn run_command(&self, revision: Revision, signals: &mut Signals) -> Result<(), Failure> {
        let words = &self.args.directory.command;
        if words.is_empty() {
            return Ok(());
        }
        let env = vec![("HSTORE_WATCH_REVISION", revision.to_string().into())];
        let job = Job {
            words,
            env,
            input: Some(Bytes::new()),
            grace: GRACE,
            may_leave_processes: true,
            runs_alone: false,
        };
        match supervise(job, signals, std::future::pending()).await {
            Err(failure @ Failure::ChildFailed { .. }) => self.note(&format!(
                "rev {revision}: {failure}; it runs again after the next change"
            )),
            result => result?,
        }
        Ok(())
    }

    /// Brings the directory to one revision. Returns that, and whether any file has changed.
    async fn update(&mut self, client: &Client) -> Result<(Revision, bool), Failure> {
        let (dir, start) = (self.dir, self.prefix.len());
        if !self.mirror.is_in_place() {
            self.mirror = open(dir, &self.prefix, self.args)?;
        }
        let file_error = |error| Failure::file(dir, error);
        let read = Read {
            keys_only: true,
            ..past::read_options(self.context, self.args.consistency).await?
        };
        let mut pages = client.pages(KeyRange::prefix(&self.prefix), read, None);
        let (mut revision, mut names_bytes, mut skipped) = (read.revision, 0, BTreeSet::new());
        self.mirror.reset().map_err(file_error)?;
        while let Some(page) = pages.next().await? {
            revision = page.revision;
            let mut changed = BTreeSet::new();
            for pair in page.pairs {
                let name = pair.key.get(start..).unwrap_or_default();
                names_bytes += name.len() + ENTRY_BYTES;
                if !tree::is_valid(name) {
                    let reason = if name.starts_with(b"/") {
                        "end the prefix with that slash"
                    } else {
                        "its name is not a safe path"
                    };
                    skipped.insert((name.to_vec(), reason));
                } else if !self.mirror.keep(name, pair.mod_revision.0) {
                    changed.insert(pair.key);
                }
            }
            if names_bytes > NAMES_BYTES_MAX {
                return Err(Failure::usage(
                    "there are too many keys for one directory; export smaller prefixes",
                ));
            }
            let Some((first, last)) = changed.first().zip(changed.last()) else {
                continue;
            };
            let span = KeyRange::Span {
                start: first.clone(),
                end: [last, &[0][..]].concat().into(),
            };
            let mut values = client.pages(
                span,
                Read {
                    revision,
                    keys_only: false,
                    ..read
                },
                None,
            );
            while let Some(page) = values.next().await? {
                let pairs = page.pairs.iter().filter(|it| changed.contains(&it.key));
                for pair in pairs.filter(|it| it.lease == 0 || !self.args.skip_leased) {
                    self.mirror
                        .add(&pair.key[start..], pair.mod_revision.0, &pair.value)
                        .map_err(file_error)?;
                }
            }
        }
        let on_blocked = |name: &[u8]| {
            _ = skipped.insert((name.to_vec(), "a file, link or directory is in its way"));
        };
        let has_changed = self.mirror.commit(on_blocked).map_err(file_error)?;
        for (name, reason) in skipped.difference(&self.skipped).take(20) {
            let key = self.context.view.text(&[&self.prefix, &name[..]].concat());
            self.note(&format!("skipping {}: {reason}", text::excerpt(&key, 200)));
        }
        for note in std::mem::take(&mut self.mirror.notes) {
            self.note(&note);
        }
        self.skipped = skipped;
        Ok((revision, has_changed))
    }

    fn note(&self, text: &str) {
        render::note(self.context.view.format, text);
    }
}
