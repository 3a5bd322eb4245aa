//! Selects the pairs of an export, and passes them to the encoder.
//!
//! Invariant: without an option, an import of the output leaves neither a lock without a holder, nor
//! a permanent copy of an expiring key.

use std::collections::BTreeMap;
use std::time::Duration;

use hstore_client::{Client, KeyValue};
use hstore_core::concurrency::is_contender;
use hstore_plan::remaining_ttls;

use super::choose_format;
use super::encode::Encoder;
use crate::args::{Export, ExportFormat};
use crate::failure::Failure;
use crate::render::View;
use crate::run::selection::is_folder;
use crate::text;

/// The policy for keys that have a lease.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leased {
    WithTtl,
    WithoutTtl,
    Skipped,
    /// The output follows the keys, so none outlives its lease. Locks are included.
    Live,
}

pub(super) struct Records {
    view: View,
    pub(super) encoder: Encoder,
    stripped_len: usize,
    policy: Leased,
    /// The remaining time of the leases in the current page.
    ttls: BTreeMap<i64, Duration>,
    /// The number of encoded pairs.
    pub(super) count: u64,
    /// The number of pairs that have a lease and are not locks, whether they were encoded or not.
    pub(super) leased: u64,
    locks: u64,
}

impl Records {
    pub(super) fn new(
        view: View,
        format: ExportFormat,
        stripped_len: usize,
        policy: Leased,
    ) -> Records {
        Records {
            view,
            encoder: Encoder::new(format),
            stripped_len,
            policy,
            ttls: BTreeMap::new(),
            count: 0,
            leased: 0,
            locks: 0,
        }
    }

    pub(super) fn of_export(view: View, args: &Export, prefix_len: usize) -> Records {
        let stripped_len = if args.strip_prefix { prefix_len } else { 0 };
        let format = choose_format(args.file.as_deref(), args.format);
        let policy = match args {
            _ if args.skip_leased => Leased::Skipped,
            _ if args.follow.watch => Leased::Live,
            _ if args.no_ttl => Leased::WithoutTtl,
            _ => Leased::WithTtl,
        };
        Records::new(view, format, stripped_len, policy)
    }

    /// Looks up the TTLs of a page, and encodes it.
    pub(super) async fn push_page(
        &mut self,
        client: &Client,
        pairs: &[KeyValue],
    ) -> Result<(), Failure> {
        if self.policy == Leased::WithTtl && self.encoder.holds_ttl() {
            self.ttls = remaining_ttls(client, pairs).await?;
        }
        self.push(pairs)
    }

    pub(super) fn push(&mut self, pairs: &[KeyValue]) -> Result<(), Failure> {
        for pair in pairs {
            let key = pair.key.get(self.stripped_len..).unwrap_or_default();
            if is_folder(pair) && !self.encoder.holds_folder(key) {
                continue;
            }
            if is_contender(&pair.key, pair.lease) && self.policy != Leased::Live {
                self.locks += 1;
                continue;
            }
            self.leased += u64::from(pair.lease != 0);
            let ttl = self.ttls.get(&pair.lease).copied();
            let result = match self.policy {
                Leased::Skipped if pair.lease != 0 => continue,
                Leased::WithTtl if pair.lease != 0 && ttl.is_none() => {
                    Err(if self.encoder.holds_ttl() {
                        "you may not read its lease, so a copy would never expire; pass --skip-leased or --no-ttl"
                    } else {
                        "only JSON holds its TTL, so a copy would never expire; pass --skip-leased or --no-ttl"
                    })
                }
                _ => self.encoder.push(key, &pair.value, ttl),
            };
            self.count += 1;
            result.map_err(|reason| {
                let key = text::excerpt(&self.view.text(&pair.key), 100);
                Failure::Usage(format!("cannot export the key {key}: {reason}"))
            })?;
        }
        Ok(())
    }

    /// Returns the notes about the output so far.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> + use<> {
        let locks = (self.locks > 0 && self.policy != Leased::Skipped).then(|| {
            format!(
                "left out {} of locks or elections, whose names end with their lease IDs",
                text::count(self.locks, "key")
            )
        });
        self.encoder.warning().into_iter().chain(locks)
    }

    /// Writes the output so far. It ends within a record, unless no program can read it yet.
    pub(super) fn flush(
        &mut self,
        is_unread: bool,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if is_unread {
            return write(&self.encoder.take());
        }
        self.encoder.drain(write)
    }
}
