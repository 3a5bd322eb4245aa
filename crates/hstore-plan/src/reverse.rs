//! Undoes a plan whose progress was lost, by planning it again at its own revision.
//!
//! Invariant: only a key that has the value which the plan would have left is changed.

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use hstore_client::{Client, KeyRange, KeyValue, Revision};

use crate::compare::Differences;
use crate::cursor::Cursor;
use crate::difference::{Difference, Skip};

/// Returns the changes to the state at `base` that undo the applied part of `planned`.
pub(crate) fn changes<'a>(
    client: &'a Client,
    planned: Differences<'a>,
    ranges: &'a [KeyRange],
    base: Revision,
) -> Differences<'a> {
    // The two sides of a move ascend separately.
    let cursors = [(); 2].map(|()| Cursor::new(client, ranges, base));
    let undone = stream::try_unfold((planned, cursors), |(mut planned, mut cursors)| async {
        while let Some(mut change) = planned.try_next().await? {
            if change.with_partner().any(|it| it.skip.is_some()) {
                continue;
            }
            let partner = match change.partner.take() {
                Some(partner) => {
                    let current = cursors[1].get(&partner.key).await?;
                    Some(Box::new(reversed(*partner, current)))
                }
                None => None,
            };
            let current = cursors[0].get(&change.key).await?;
            let undo = Difference {
                partner,
                ..reversed(change, current)
            };
            if undo.with_partner().any(Difference::differs) {
                return Ok(Some((undo, (planned, cursors))));
            }
        }
        Ok(None)
    });
    undone.boxed()
}

/// The lease is not compared, because the plan may have granted one.
fn reversed(planned: Difference, current: Option<KeyValue>) -> Difference {
    let [written, found] = [&planned.new, &current].map(|it| it.as_ref().map(|it| &it.value));
    Difference {
        skip: (written != found).then_some(Skip::WrittenAgain),
        ..Difference::new(planned.key, current, planned.old)
    }
}
