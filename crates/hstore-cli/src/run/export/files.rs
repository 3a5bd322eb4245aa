//! `export --dir` and `export --watch`: write a prefix as files, once or whenever its keys change.
//!
//! The watch only triggers updates. Each update compares the whole prefix at one revision.
//!
//! Invariant: without consent, no file is replaced or removed for an unrelated cluster.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use hstore_client::{KeyRange, Read, Revision};
use tokio::time::timeout;

use super::mirror::{Access, Mirror, state_name};
use super::reload::Reload;
use super::{MODE, Records, tree};
use crate::args::Export;
use crate::failure::Failure;
use crate::input::INPUT_BYTES_MAX;
use crate::report::Data;
use crate::run::reconcile::{self, Link, Program, Relation};
use crate::run::signals::Signals;
use crate::run::{Context, past};
use crate::{render, text};

/// A burst ends after this time without a change, or after `BURST_TIME_MAX`.
const QUIET_TIME: Duration = Duration::from_millis(500);
const BURST_TIME_MAX: Duration = Duration::from_secs(10);

/// The memory for the names, of which there are a few copies with `ENTRY_BYTES` of overhead each.
const NAMES_BYTES_MAX: usize = 32 << 20;
const ENTRY_BYTES: usize = 100;

const UNSAFE_NAME: &str = "its name is not a safe path";

/// The names that an update could not write, with the reasons.
type Skipped = BTreeSet<(Vec<u8>, &'static str)>;

struct Exporter<'a> {
    context: &'a Context,
    args: &'a Export,
    prefix: Bytes,
    dir: PathBuf,
    /// With `--file`, the name of the one file in `dir` that has all pairs.
    file: Option<Vec<u8>>,
    mirror: Mirror,
    skipped: Skipped,
    /// The number of pairs in the last update.
    pairs: u64,
}

pub(super) async fn run(context: &Context, args: &Export, prefix: Bytes) -> Result<Data, Failure> {
    let (dir, file) = match (&args.dir, &args.file) {
        (Some(dir), _) => (dir.clone(), None),
        (None, file) => split_file(file.as_deref().unwrap_or(Path::new("")))?,
    };
    if dir.starts_with("~") {
        return Err(Failure::usage("~ is not expanded here; give the full path"));
    }
    let mirror = open(&dir, file.as_deref(), &prefix, args)?;
    let link = Link::new(context, &KeyRange::prefix(&prefix), mirror.source());
    let mut link = link.serializable(args.consistency.serializable);
    let mut exporter = Exporter {
        context,
        args,
        prefix,
        dir,
        file,
        mirror,
        skipped: BTreeSet::new(),
        pairs: 0,
    };
    if args.follow.watch {
        let reload = Reload::new(context, &args.follow, Signals::listen()?);
        let mut watcher = Watcher {
            exporter,
            reload,
            is_stale: true,
        };
        return match reconcile::run(&mut watcher, &mut link).await {
            Ok(()) | Err(Failure::Interrupted(_)) => Ok(Data::Nothing),
            Err(failure) => Err(failure),
        };
    }
    link.connect().await?;
    let (Revision(revision), _has_changed) = exporter.update(&mut link).await?;
    match (exporter.pairs, exporter.skipped.len()) {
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

/// Returns the directory and the name of the file to which `path` leads.
fn split_file(path: &Path) -> Result<(PathBuf, Option<Vec<u8>>), Failure> {
    let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let name = target.file_name().map(OsStr::as_bytes);
    let is_special = target.symlink_metadata().is_ok_and(|it| !it.is_file());
    let Some(name) = name.filter(|it| tree::is_valid(it) && !is_special) else {
        return Err(Failure::usage(
            "with --watch, --file must name a regular file",
        ));
    };
    let dir = target.parent().filter(|it| !it.as_os_str().is_empty());
    Ok((
        dir.unwrap_or(Path::new(".")).to_owned(),
        Some(name.to_vec()),
    ))
}

fn open(dir: &Path, file: Option<&[u8]>, prefix: &[u8], args: &Export) -> Result<Mirror, Failure> {
    let own_mode = file.map(|name| super::mode(&dir.join(OsStr::from_bytes(name))));
    let access = Access {
        mode: args.mode.or(own_mode).unwrap_or(MODE),
        is_default: args.mode.is_none() && file.is_none(),
        owner: args.owner.unwrap_or_default(),
    };
    let subject = file.map_or(prefix.to_vec(), subject_of_file);
    Mirror::open(dir, &subject, access).map_err(|error| Failure::file(dir, error))
}

fn subject_of_file(name: &[u8]) -> Vec<u8> {
    [b"\0file ", name].concat()
}

/// Returns whether an `export --watch` has written the file, and has recorded its cluster.
pub(super) fn has_state(path: &Path) -> bool {
    let Ok((dir, Some(name))) = split_file(path) else {
        return false;
    };
    dir.join(state_name(&subject_of_file(&name))).is_dir()
}

/// `export --watch`.
struct Watcher<'a> {
    exporter: Exporter<'a>,
    reload: Reload<'a>,
    /// Whether the command must run even if the next update changes no file.
    is_stale: bool,
}

impl Program for Watcher<'_> {
    const CONSEQUENCE: &'static str = "keeping the files";

    async fn follow(&mut self, link: &mut Link<'_>) -> Result<(), Failure> {
        let Watcher {
            exporter,
            reload,
            is_stale,
        } = self;
        // After a rollback, the same revision may have another value.
        exporter.mirror.forget_revisions();
        loop {
            let update = reload.signals.interrupt("", exporter.update(link)).await;
            // A failed commit may have replaced some files.
            *is_stale |= matches!(update, Err(Failure::Io { .. }));
            let (revision, has_changed) = update?;
            if std::mem::take(is_stale) || has_changed {
                let pairs = exporter.pairs;
                let view = exporter.context.view;
                let exported = Data::Exported {
                    pairs,
                    revision: revision.0,
                };
                // The service needs its reload even if the reader of the log has ended.
                let _may_be_closed = render::print(view, &exported);
                reload.start(revision).await?;
            }
            let mut watch = link
                .watch(KeyRange::prefix(&exporter.prefix), revision.next())
                .begin();
            reload.wait(watch.next()).await??;
            let burst = async { while let Ok(Ok(_)) = timeout(QUIET_TIME, watch.next()).await {} };
            let _elapsed = reload.wait(timeout(BURST_TIME_MAX, burst)).await?;
        }
    }

    async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.reload.wait(work).await
    }
}

impl Exporter<'_> {
    /// Brings the files to one revision. Returns that, and whether any file has changed.
    async fn update(&mut self, link: &mut Link<'_>) -> Result<(Revision, bool), Failure> {
        if !self.mirror.is_in_place() {
            self.mirror = open(&self.dir, self.file.as_deref(), &self.prefix, self.args)?;
        }
        let dir = self.dir.clone();
        let file_error = |error| Failure::file(&dir, error);
        self.mirror.reset().map_err(file_error)?;
        let read = past::read_options(self.context, self.args.consistency).await?;
        let mut skipped = Skipped::new();
        let (revision, pairs) = match self.file.clone() {
            Some(name) => self.stage_file(link, read, &name).await?,
            None => self.stage_keys(link, read, &mut skipped).await?,
        };
        self.check_consent(link, pairs)?;
        link.accept(revision);
        self.mirror.set_source(&link.found).map_err(file_error)?;
        let on_blocked = |name: &[u8], reason| _ = skipped.insert((name.to_vec(), reason));
        let has_changed = self.mirror.commit(on_blocked).map_err(file_error)?;
        for (name, reason) in skipped.difference(&self.skipped).take(20) {
            let key = self.context.view.text(&[&self.prefix, &name[..]].concat());
            self.note(&format!("skipping {}: {reason}", text::excerpt(&key, 200)));
        }
        for note in std::mem::take(&mut self.mirror.notes) {
            self.note(&note);
        }
        self.skipped = skipped;
        self.pairs = if self.file.is_some() {
            pairs
        } else {
            self.mirror.file_count()
        };
        Ok((revision, has_changed))
    }

    /// Fails if the staged changes would harm the files, and come from a cluster that is in doubt.
    fn check_consent(&self, link: &Link<'_>, pairs: u64) -> Result<(), Failure> {
        // Before 0.5.0, an export did not record its cluster.
        let is_known = self.mirror.source().is_some() || self.context.cluster_id.is_some();
        let reason = match link.relation {
            _ if self.args.accept_cluster || !self.mirror.would_alter_files() => return Ok(()),
            Relation::Unrelated => "so it may not replace or remove files",
            Relation::Same if is_known => return Ok(()),
            _ if pairs > 0 => return Ok(()),
            _ => "and has none of the keys",
        };
        let remedy = "restore the keys, or run the export once with --accept-cluster";
        Err(link.refusal(&format!("{reason}; {remedy}")))
    }

    /// Stages all pairs in one file. Returns their revision and their number.
    async fn stage_file(
        &mut self,
        link: &mut Link<'_>,
        read: Read,
        name: &[u8],
    ) -> Result<(Revision, u64), Failure> {
        let mut pages = link
            .client
            .pages(KeyRange::prefix(&self.prefix), read, None);
        let mut records = Records::of_export(self.context, self.args, self.prefix.len());
        let mut revision = read.revision;
        let mut contents = Vec::new();
        while let Some(page) = pages.next().await? {
            revision = page.revision;
            page.pairs.iter().for_each(|pair| link.found.observe(pair));
            records.push(&page.pairs)?;
            contents.append(&mut records.encoder.take());
            if contents.len() as u64 >= INPUT_BYTES_MAX {
                return Err(Failure::usage(
                    "with --watch, a file is limited to 64 MiB; use --dir",
                ));
            }
        }
        let warning = records.encoder.warning();
        contents.append(&mut records.encoder.finish());
        let is_new = self.mirror.add(name, revision.0, &contents);
        if is_new.map_err(|error| Failure::file(&self.dir, error))? {
            self.mirror.notes.extend(warning);
        }
        Ok((revision, records.count))
    }

    /// Stages a file for each key that has changed. Returns their revision and the number of keys.
    async fn stage_keys(
        &mut self,
        link: &mut Link<'_>,
        read: Read,
        skipped: &mut Skipped,
    ) -> Result<(Revision, u64), Failure> {
        let start = self.prefix.len();
        let client = &link.client;
        let names = Read {
            keys_only: true,
            ..read
        };
        let mut pages = client.pages(KeyRange::prefix(&self.prefix), names, None);
        let mut revision = read.revision;
        let mut names_bytes = 0;
        let mut count = 0;
        while let Some(page) = pages.next().await? {
            revision = page.revision;
            count += page.pairs.len() as u64;
            let mut changed = BTreeSet::new();
            for pair in page.pairs {
                let name = pair.key.get(start..).unwrap_or_default();
                names_bytes += name.len() + ENTRY_BYTES;
                if pair.key.ends_with(b"/") {
                    // Its value tells whether it is only a folder, as in Consul.
                    changed.insert(pair.key);
                } else if super::is_lock(&pair) && !self.args.follow.watch {
                    // A permanent copy would block it.
                } else if !tree::is_valid(name) {
                    let reason = if name.starts_with(b"/") {
                        "end the prefix with that slash"
                    } else {
                        UNSAFE_NAME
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
            let mut values = client.pages(span, Read { revision, ..read }, None);
            while let Some(page) = values.next().await? {
                let pairs = page.pairs.iter().filter(|it| changed.contains(&it.key));
                for pair in pairs.filter(|it| it.lease == 0 || !self.args.skip_leased) {
                    let name = &pair.key[start..];
                    if !pair.key.ends_with(b"/") {
                        link.found.observe(pair);
                        self.mirror
                            .add(name, pair.mod_revision.0, &pair.value)
                            .map_err(|error| Failure::file(&self.dir, error))?;
                    } else if !pair.value.is_empty() {
                        skipped.insert((name.to_vec(), UNSAFE_NAME));
                    }
                }
            }
        }
        Ok((revision, count))
    }

    fn note(&self, text: &str) {
        render::note(self.context.view.format, text);
    }
}
