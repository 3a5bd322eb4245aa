//! `watch KEY -- COMMAND`: runs a command for each change, one at a time.
//!
//! Invariant: if changes are no longer available, the command runs once for each key that differs from
//! the state that it has seen.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use hstore_client::{Change, ErrorCode, KeyRange, KeyValue, Read, Revision};
use hstore_term::escape::is_unprintable;

use super::child::{GRACE, Job, VARIABLE_BYTES_MAX, supervise};
use super::reconcile::{self, Link, Program, Relation, digest};
use super::signals::Signals;
use super::{past, watch};
use crate::args::{ChangeKind, Watch};
use crate::failure::Failure;
use crate::render;
use crate::run::Context;

/// The memory for the names of the keys, each with `ENTRY_BYTES` of overhead.
const KNOWN_BYTES_MAX: usize = 64 << 20;
const ENTRY_BYTES: usize = 100;

pub(super) async fn run(context: &Context, args: &Watch) -> Result<(), Failure> {
    let keys = context.input.range(&args.key, args.prefix)?;
    let mut link = Link::new(context, &keys, None);
    let mut reactor = Reactor {
        context,
        args,
        keys,
        signals: Signals::listen()?,
        remaining: args.count.unwrap_or(u64::MAX),
        known: None,
        next: Revision(0),
        has_gap: false,
    };
    reconcile::run(&mut reactor, &mut link).await
}

struct Reactor<'a> {
    context: &'a Context,
    args: &'a Watch,
    keys: KeyRange,
    signals: Signals,
    /// The number of changes until `--count` is reached.
    remaining: u64,
    /// The keys before the revision `next`, unless they are too many or were not available.
    known: Option<Known>,
    /// The first revision that has not been delivered, or 0 until the start has chosen it.
    next: Revision,
    /// Whether the changes from `next` on are not available.
    has_gap: bool,
}

/// The revision of each key, and the digest of its value if the command has received that.
#[derive(Default)]
struct Known {
    keys: BTreeMap<Bytes, (Revision, Option<u64>)>,
    bytes: usize,
}

impl Known {
    /// Returns `None` beyond the limit on memory.
    fn insert(mut self, pair: &KeyValue, digest: Option<u64>) -> Option<Known> {
        let key = Bytes::copy_from_slice(&pair.key);
        if self.keys.insert(key, (pair.mod_revision, digest)).is_none() {
            self.bytes += pair.key.len() + ENTRY_BYTES;
        }
        (self.bytes <= KNOWN_BYTES_MAX).then_some(self)
    }

    fn apply(mut self, Change { pair, deleted, .. }: &Change) -> Option<Known> {
        if !deleted {
            return self.insert(pair, Some(digest(&pair.value)));
        } else if self.keys.remove(&pair.key).is_some() {
            self.bytes -= pair.key.len() + ENTRY_BYTES;
        }
        Some(self)
    }

    fn has(&self, pair: &KeyValue) -> bool {
        self.keys
            .get(&pair.key)
            .is_some_and(|(revision, known)| match known {
                Some(known) => *known == digest(&pair.value),
                None => *revision == pair.mod_revision,
            })
    }
}

impl Program for Reactor<'_> {
    const CONSEQUENCE: &'static str = "waiting for changes";

    async fn follow(&mut self, link: &mut Link<'_>) -> Result<(), Failure> {
        if link.relation == Relation::Unrelated {
            return Err(link.refusal("so its keys are ignored; to follow it, restart the watch"));
        } else if self.next == Revision(0) {
            self.start(link).await?;
        }
        self.has_gap |= link.relation != Relation::Same;
        if self.has_gap && self.known.is_none() {
            return Err(link.refusal("and the keys are too many to compare; restart the watch"));
        } else if self.has_gap {
            self.close_gap(link).await?;
        }
        let options = link.watch(self.keys.clone(), self.next);
        let mut watch = if self.args.prev {
            options.previous()
        } else {
            options
        }
        .begin();
        self.signals.interrupt("", watch.ready()).await?;
        link.accept(Revision(0));
        while self.remaining > 0 {
            let batch = self.signals.interrupt("", watch.next()).await;
            self.next = watch.next_revision();
            let batch = batch.inspect_err(|it| self.has_gap = it.code() == ErrorCode::Compacted)?;
            for change in &batch.changes {
                self.deliver(link, change).await?;
            }
            link.accept(batch.revision);
        }
        Ok(())
    }

    async fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.signals
            .interrupt("", async { Ok::<_, Failure>(work.await) })
            .await
    }

    fn can_retry(&self, link: &Link<'_>, failure: &Failure) -> bool {
        let is_bad_start = !link.has_started() && failure.code() == ErrorCode::Compacted;
        link.can_retry(failure) && !is_bad_start && (self.known.is_some() || !self.has_gap)
    }
}

impl Reactor<'_> {
    /// Chooses the first revision, and lists the keys before it.
    async fn start(&mut self, link: &mut Link<'_>) -> Result<(), Failure> {
        let context = Context {
            client: link.client.clone(),
            ..self.context.clone()
        };
        let keys = self.keys.clone();
        let rev = self.args.rev;
        let current = link.found.revision();
        let listing = async {
            let next = match past::boundary(&context, rev).await? {
                Revision(0) => current.next(),
                given => given,
            };
            let revision = Revision((next.0 - 1).max(1)).min(current);
            let read = Read {
                revision,
                keys_only: true,
                ..Read::default()
            };
            let mut pages = context.client.pages(keys, read, None);
            let mut known = Some(Known::default());
            while known.is_some() {
                match pages.next().await {
                    Ok(Some(page)) => {
                        page.pairs.iter().for_each(|it| link.found.observe_key(it));
                        known = known.and_then(|it| {
                            page.pairs
                                .iter()
                                .try_fold(it, |it, pair| it.insert(pair, None))
                        });
                    }
                    Ok(None) => break,
                    // The watch itself may still start at the compacted revision.
                    Err(error) if error.code() == ErrorCode::Compacted => known = None,
                    Err(error) => return Err(Failure::from(error)),
                }
            }
            Ok((next, known))
        };
        (self.next, self.known) = self.signals.interrupt("", listing).await?;
        // Creating the watch may still fail, and the next attempt must continue from here.
        link.remember();
        watch::announce(self.context, self.next);
        Ok(())
    }

    /// Delivers the differences between the known keys and the current ones.
    async fn close_gap(&mut self, link: &mut Link<'_>) -> Result<(), Failure> {
        let note = "some changes are not available; running the command for each key that differs";
        render::note(self.context.view.format, note);
        let known = self.known.iter().flat_map(|it| it.keys.keys().cloned());
        let mut missing: BTreeSet<Bytes> = known.collect();
        let mut pages = link.client.pages(self.keys.clone(), Read::default(), None);
        let mut revision = Revision(0);
        while let Some(page) = self.signals.interrupt("", pages.next()).await? {
            revision = page.revision;
            for pair in page.pairs {
                missing.remove(&pair.key);
                link.found.observe(&pair);
                if !self.known.as_ref().is_some_and(|it| it.has(&pair)) {
                    self.deliver(
                        link,
                        &Change {
                            pair,
                            deleted: false,
                            previous: None,
                        },
                    )
                    .await?;
                }
            }
        }
        for key in missing {
            let pair = KeyValue {
                key,
                mod_revision: revision,
                ..KeyValue::default()
            };
            self.deliver(
                link,
                &Change {
                    pair,
                    deleted: true,
                    previous: None,
                },
            )
            .await?;
        }
        self.next = revision.next();
        self.has_gap = false;
        link.accept(revision);
        Ok(())
    }

    /// Prints a change and runs the command, unless the options exclude it.
    async fn deliver(&mut self, link: &mut Link<'_>, change: &Change) -> Result<(), Failure> {
        self.known = self.known.take().and_then(|it| it.apply(change));
        let kind = if change.deleted {
            ChangeKind::Delete
        } else {
            ChangeKind::Put
        };
        if !change.deleted {
            link.found.observe(&change.pair);
        }
        if self.remaining == 0 || self.args.filter.is_some_and(|wanted| wanted != kind) {
            return Ok(());
        }
        self.remaining -= 1;
        watch::print(self.context, std::slice::from_ref(change))?;
        let ran = run_command(self.context, &self.args.command, change, &mut self.signals).await;
        // The differences after a gap are in key order, so no revision continues with them.
        if matches!(ran, Err(Failure::ChildFailed { .. })) && !self.has_gap {
            let revision = change.pair.mod_revision;
            let note =
                format!("the command failed; to continue with this change, pass --rev {revision}");
            render::note(self.context.view.format, &note);
        }
        ran?;
        if self.signals.last.is_some() {
            return Err(Failure::interrupted(""));
        }
        Ok(())
    }
}

async fn run_command(
    context: &Context,
    words: &[OsString],
    change: &Change,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let pair = &change.pair;
    let kind = if change.deleted { "delete" } else { "put" };
    let revision = pair.mod_revision;
    let mut env: Vec<(_, OsString)> = vec![
        (
            "ETCD_WATCH_EVENT_TYPE",
            quote(kind.to_uppercase().as_bytes()).into(),
        ),
        ("ETCD_WATCH_KEY", quote(&pair.key).into()),
        ("ETCD_WATCH_REVISION", revision.to_string().into()),
        ("ETCD_WATCH_VALUE", quote(&pair.value).into()),
        ("HSTORE_WATCH_EVENT", kind.into()),
        ("HSTORE_WATCH_KEY", OsStr::from_bytes(&pair.key).into()),
        ("HSTORE_WATCH_REVISION", revision.to_string().into()),
    ];
    let note = |text: String| render::note(context.view.format, &text);
    for (name, _) in env.extract_if(.., |(_, value)| {
        value.len() > VARIABLE_BYTES_MAX || value.as_bytes().contains(&0)
    }) {
        note(format!(
            "rev {revision}: {name} is not set, because it is too long or contains NUL"
        ));
    }
    let input = Some(pair.value.clone());
    supervise(
        Job {
            words,
            env,
            input,
            grace: GRACE,
            may_leave_processes: true,
            runs_alone: false,
        },
        signals,
        std::future::pending(),
    )
    .await
}

/// Formats bytes as a Go string literal, which is how etcdctl passes them.
fn quote(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for ch in chunk.valid().chars() {
            let is_plain = ch == ' ' || !(is_unprintable(ch) || ch.is_whitespace());
            let _infallible = match u32::from(ch) {
                code @ 7..=13 => write!(text, "\\{}", char::from(b"abtnvfr"[code as usize - 7])),
                _ if matches!(ch, '"' | '\\') => write!(text, "\\{ch}"),
                _ if is_plain => text.write_char(ch),
                code @ ..0x80 => write!(text, "\\x{code:02x}"),
                code @ ..0x1_0000 => write!(text, "\\u{code:04x}"),
                code => write!(text, "\\U{code:08x}"),
            };
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text + "\""
}
