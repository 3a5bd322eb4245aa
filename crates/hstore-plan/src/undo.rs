//! Finds the revert that undoes a plan, and formats it as a command.

use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use hstore_client::{Client, KeyRange, Revision};
use hstore_core::id::ClusterId;
use hstore_term::escape;

use crate::compare::{differences, stored};
use crate::revert::{Revert, fingerprint};

/// Beyond this number, an undo lists the gaps between the plan's revisions instead.
const EXCEPTIONS_MAX: usize = 200;

/// The undo of some writes.
#[derive(Clone, Debug)]
pub struct Undo {
    /// The operation that undoes them.
    pub revert: Revert,
    /// If false, the undo may also restore keys that other clients deleted between the writes.
    pub is_exact: bool,
}

impl Undo {
    /// The note for an undo that is not exact.
    pub const NOT_EXACT: &str =
        "the undo may also restore keys that other clients deleted meanwhile";

    /// Returns the undo of the transactions with these ascending `revisions`, if there are any.
    /// They have `deleted` some keys of `ranges`.
    pub async fn of_writes(
        client: &Client,
        ranges: &[KeyRange],
        revisions: &[i64],
        mut deleted: u64,
    ) -> Option<Undo> {
        let to = Revision(revisions.first()? - 1);
        let until = Revision(*revisions.last()?);
        let mut others = Vec::new();
        let mut is_exact = true;
        let mut needs_gaps = false;
        // Other clients may have written between the transactions.
        let has_gaps = until.0 - to.0 > revisions.len() as i64;
        for keys in if has_gaps { ranges } else { &[] } {
            let mut changes = differences(stored(client, keys, to), stored(client, keys, until));
            while let Some(change) = changes.next().await {
                match change.map(|it| it.new.map(|new| new.mod_revision.0)) {
                    Ok(Some(it)) if revisions.binary_search(&it).is_ok() => {}
                    Ok(Some(it)) if others.contains(&it) => {}
                    Ok(Some(revision)) if others.len() < EXCEPTIONS_MAX => others.push(revision),
                    Ok(Some(_)) => needs_gaps = true,
                    Ok(None) if deleted > 0 => deleted -= 1,
                    Ok(None) => is_exact = false,
                    Err(_) => {
                        is_exact = false;
                        needs_gaps = true;
                    }
                }
            }
        }
        let except = if needs_gaps {
            let gaps = revisions.windows(2).map(|it| it[0] + 1..=it[1] - 1);
            gaps.filter(|gap| !gap.is_empty()).collect()
        } else {
            others.into_iter().map(|it| it..=it).collect()
        };
        let revert = Revert {
            ranges: ranges.to_vec(),
            to,
            until: Some(until),
            except,
            // The cluster may have failed since the change, and the undo is needed all the more.
            fingerprint: fingerprint(client, ranges, [to, until]).await.ok(),
        };
        Some(Undo { revert, is_exact })
    }
}

impl Revert {
    /// Returns the keys or prefixes as a user names them.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.ranges.iter().map(|it| {
            if *it == KeyRange::all() {
                &[]
            } else {
                &it.start()[..]
            }
        })
    }

    /// Returns the arguments of `hstore-cli` for this revert. The keys are in base64 if that is
    /// requested or necessary.
    pub fn command(&self, cluster: ClusterId, uses_base64: bool) -> String {
        let is_plain = |key: &[u8]| escape::bytes(key).as_bytes() == key && !key.starts_with(b"-");
        let uses_base64 = uses_base64 || !self.names().all(is_plain);
        let mut words = vec!["revert".to_owned()];
        words.extend(uses_base64.then(|| "--base64".to_owned()));
        words.extend(self.names().map(|key| {
            if uses_base64 {
                quote(&STANDARD.encode(key))
            } else {
                quote(&escape::bytes(key))
            }
        }));
        words.extend((!self.ranges[0].is_one()).then(|| "--prefix".to_owned()));
        if !self.except.is_empty() {
            let list: Vec<_> = self.except.iter().map(format_span).collect();
            words.push(format!("--except {}", list.join(",")));
        }
        words.push(format!("--to {}", self.to));
        words.extend(self.until.map(|until| format!("--until {until}")));
        words.extend(self.fingerprint.map(|it| format!("--fingerprint {it:08x}")));
        words.push(format!("--cluster-id {cluster}"));
        words.join(" ")
    }
}

fn format_span(span: &RangeInclusive<i64>) -> String {
    match (span.start(), span.end()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    }
}

/// Quotes a word for both a POSIX shell and hstore's.
pub fn quote(word: &str) -> String {
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "_-./:,".contains(ch);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}
