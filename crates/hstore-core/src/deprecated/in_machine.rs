//! The ways to apply a proposal that return the released outcome type.

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::command::Proposal;
use crate::id::{LogIndex, Revision};
use crate::machine::{Machine, View};
use crate::outcome::Outcome;
use crate::{proposal, reply};

#[deprecated(note = "renamed to `RESPONSE_BYTES_MAX`")]
pub const TOLD_BYTES_MAX: usize = crate::machine::RESPONSE_BYTES_MAX;

/// The result of [`Machine::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The outcome, identical on every node.
    pub outcome: Outcome,
    /// Set when the store may drop the history below this revision.
    pub compact: Option<Revision>,
}

impl Machine {
    #[deprecated(note = "use `apply_proposal`")]
    pub fn apply_encoded<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        bytes: &Bytes,
    ) -> Result<Applied, V::Fault> {
        let compacted = self.compacted();
        let outcome = self.apply_proposal(view, index, bytes)?;
        Ok(self.applied(outcome, compacted))
    }

    /// Applies the result of decoding a proposal of cluster version 1. New code uses
    /// [`Machine::apply_proposal`].
    pub fn apply<V: View>(
        &mut self,
        view: &mut V,
        index: LogIndex,
        proposal: Result<Proposal, DecodeError>,
    ) -> Result<Applied, V::Fault> {
        let proposal = proposal.map(proposal::Proposal::from);
        let bytes = proposal.as_ref().map(proposal::Proposal::encode);
        let (bytes, compacted) = (bytes.unwrap_or_default(), self.compacted());
        let outcome = self.apply_decoded(view, index, &bytes, proposal)?;
        Ok(self.applied(outcome, compacted))
    }

    fn applied(&self, outcome: reply::Outcome, compacted_before: Revision) -> Applied {
        Applied {
            outcome: outcome.into(),
            compact: (self.compacted() > compacted_before).then(|| self.compacted()),
        }
    }
}
