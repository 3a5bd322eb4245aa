//! Merges sorted runs with a tree of losers and offset-value codes. Most comparisons are of one
//! integer, however long a prefix the keys share.
//!
//! Invariants:
//! - Node `n` has the children `2n` and `2n + 1`, and run `r` is the leaf `runs + r`.
//! - A node holds the loser of its match, with a code relative to the winner of that match.

use std::hint::select_unpredictable;

use hstore_core::record::Meta;

use super::digit::{DIGIT_BITS, DIGIT_BYTES, Digit};
use super::run::{Cursor, common_prefix_len};

/// Describes a key relative to a base key that is not greater: the number of equal digits, inverted,
/// and then the next digit. If the codes of two keys differ for one base, the keys have the same
/// order, and the greater code is also valid relative to the lesser key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Code(u128);

impl Code {
    /// Follows every key.
    const END: Code = Code(u128::MAX);

    /// `key` shares a prefix of `shared` bytes with a base of `base_len` bytes.
    #[inline]
    fn new(key: &[u8], shared: usize, base_len: usize) -> Code {
        // The last digit of the base differs from that of an extension, since it includes a length.
        let digits = shared.min(base_len.saturating_sub(1)) / DIGIT_BYTES;
        let digit = Digit::first(&key[digits * DIGIT_BYTES..]);
        Code(u128::from(!(digits as u32)) << DIGIT_BITS | digit.0)
    }
}

/// The current record of a run.
#[derive(Clone, Copy)]
struct Player {
    code: Code,
    run: usize,
}

struct Tournament<'r> {
    cursors: Vec<Cursor<'r>>,
    losers: Vec<Player>,
}

/// Visits the records of one or more runs in key order. For equal keys, earlier runs come first.
pub(super) fn merge<'r>(runs: impl Iterator<Item = &'r [u8]>, mut visit: impl FnMut(&[u8], &Meta)) {
    let cursors: Vec<_> = runs.map(Cursor::new).collect();
    let code = Code::END;
    let leaves = cursors.len();
    let losers = vec![Player { code, run: 0 }; leaves];
    let mut tournament = Tournament { cursors, losers };
    let mut winner = tournament.start(1);
    // The least code on the winner's path. Known only once a run has won twice in a row.
    let mut runner_up = None;
    while winner.code != Code::END {
        let run = winner.run;
        let cursor = &tournament.cursors[run];
        visit(&cursor.key, &cursor.meta);
        // The next record and the losers on its path all have codes relative to the visited key.
        winner = tournament.advance(run);
        // Fast path: if the keys were written in order, one run wins for a long time.
        if runner_up.is_some_and(|code| winner.code < code) {
            continue;
        }
        for node in ancestors(leaves + run) {
            winner = tournament.play(node, winner, tournament.losers[node]);
        }
        let codes = ancestors(leaves + run).map(|node| tournament.losers[node].code);
        runner_up = if winner.run == run { codes.min() } else { None };
    }
}

fn ancestors(node: usize) -> impl Iterator<Item = usize> {
    (1..=node.ilog2()).map(move |levels| node >> levels)
}

impl Tournament<'_> {
    /// Plays the first matches of a subtree, and returns its winner.
    fn start(&mut self, node: usize) -> Player {
        if let Some(run) = node.checked_sub(self.cursors.len()) {
            return self.advance(run);
        }
        let left = self.start(2 * node);
        let right = self.start(2 * node + 1);
        self.play(node, left, right)
    }

    #[inline]
    fn advance(&mut self, run: usize) -> Player {
        let cursor = &mut self.cursors[run];
        let base_len = cursor.key.len();
        let code = match cursor.advance() {
            Some(shared) => Code::new(&cursor.key, shared, base_len),
            None => Code::END,
        };
        Player { code, run }
    }

    /// Stores the loser at `node`, and returns the winner.
    #[inline]
    fn play(&mut self, node: usize, left: Player, right: Player) -> Player {
        let winner;
        (winner, self.losers[node]) = if left.code == right.code && left.code != Code::END {
            self.break_tie(left, right)
        } else {
            let is_left = left.code < right.code;
            let select = |first: Player, second: Player| Player {
                code: select_unpredictable(is_left, first.code, second.code),
                run: select_unpredictable(is_left, first.run, second.run),
            };
            (select(left, right), select(right, left))
        };
        winner
    }

    /// Compares the whole keys. Returns the winner, and the loser with its new code.
    fn break_tie(&self, left: Player, right: Player) -> (Player, Player) {
        let key = |player: Player| &self.cursors[player.run].key;
        let shared = common_prefix_len(key(left), key(right));
        let rank = |player: Player| (key(player).get(shared), player.run);
        let (winner, mut loser) = if rank(left) < rank(right) {
            (left, right)
        } else {
            (right, left)
        };
        loser.code = Code::new(key(loser), shared, key(winner).len());
        (winner, loser)
    }
}
