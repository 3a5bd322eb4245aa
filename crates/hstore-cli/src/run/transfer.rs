//! `cp` and `mv`.

use hstore_plan::Operation;

use super::{Context, plan};
use crate::args::Transfer;
use crate::failure::Failure;
use crate::report::Data;

pub(super) async fn run(
    context: &Context,
    args: &Transfer,
    is_move: bool,
) -> Result<Data, Failure> {
    let ranges = [
        context.input.range(&args.from, args.prefix)?,
        context.input.range(&args.to, args.prefix)?,
    ];
    let transfer = hstore_plan::Transfer { ranges, is_move };
    let is_doubtful = transfer.has_uneven_slashes() && !args.plan.yes;
    // An overlap or a missing source is the more helpful error, so this waits for the first key.
    let check = |_: &_| {
        if is_doubtful {
            return Err(Failure::usage(
                "only one of the names ends with a slash, and TO replaces FROM exactly; correct \
                 them, or pass --yes",
            ));
        }
        Ok(())
    };
    plan::run(context, Operation::Transfer(transfer), args.plan, check).await
}
