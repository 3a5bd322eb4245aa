//! `revert`: returns keys to an earlier state, or undoes the changes between two revisions.

use futures::future::OptionFuture;
use hstore_client::KeyRange;
use hstore_plan::Operation;
use hstore_term::prompt::{Consent, Scope, missing_consent};

use super::{Context, compacted, past, plan};
use crate::args::Revert;
use crate::failure::Failure;
use crate::report::Data;

pub(super) async fn run(context: &Context, args: &Revert) -> Result<Data, Failure> {
    let ranges = args
        .key
        .iter()
        .map(|key| context.input.range(key, args.prefix));
    let ranges = &ranges.collect::<Result<Vec<_>, _>>()?;
    // A fingerprint shows that the prefix is not empty by accident.
    let has_yes = args.plan.yes || args.plan.dry_run || args.fingerprint.is_some();
    if ranges[0] == KeyRange::all()
        && Consent::of(Scope::Unnamed, has_yes, context.can_ask) == Consent::Missing
    {
        return Err(Failure::Usage(missing_consent("Revert every key?")));
    }
    match revert(context, args, ranges).await {
        Err(failure) => Err(compacted::explain_revert(context, args, ranges, failure).await),
        reverted => reverted,
    }
}

async fn revert(context: &Context, args: &Revert, ranges: &[KeyRange]) -> Result<Data, Failure> {
    let to = past::revision(context, args.to).await?;
    let until = OptionFuture::from(args.until.map(|it| past::revision(context, it)))
        .await
        .transpose()?;
    if until.is_some_and(|until| until < to) {
        return Err(Failure::usage("--until must not be earlier than --to"));
    }
    let revert = hstore_plan::Revert {
        ranges: ranges.to_vec(),
        to,
        until,
        except: args.except.clone(),
        fingerprint: args.fingerprint,
    };
    plan::run(context, Operation::Revert(revert), args.plan, |_| Ok(())).await
}
