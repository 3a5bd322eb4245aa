//! Runs a command on several nodes. The exit code shows whether all, some or none succeeded.

use futures::future::{FutureExt as _, LocalBoxFuture};
use hstore_term::text::split_list;
use hstore_term::{CommandError, Exit, output};
use serde_json::{Value, json};

use crate::args::{Output, Targets};
use crate::reach::target::{self, Scope, Target};

/// A short status such as `stopped`, which scripts read as `result`, and optional details.
pub(super) type Outcome = (&'static str, Option<String>);

/// Resolves each node just before acting on it, because an action can change the later ones.
pub(super) async fn for_each(
    args: &Targets,
    scope: Scope,
    output: Output,
    action: impl AsyncFn(&Target) -> Result<Outcome, CommandError>,
) -> Result<Exit, CommandError> {
    run(lookups(args, scope).into_iter(), output, action).await
}

/// Returns a future for each node, which resolves it.
pub(super) fn lookups(
    args: &Targets,
    scope: Scope,
) -> Vec<LocalBoxFuture<'_, Result<Target, CommandError>>> {
    let host = args.host.as_deref();
    let cluster = args.cluster.as_deref();
    if args.nodes.is_empty() {
        let hosts = split_list(host.unwrap_or_default());
        return hosts
            .map(|host| target::find_host(host, cluster, scope).boxed_local())
            .collect();
    }
    let nodes = args.nodes.iter();
    nodes
        .map(|node| target::find(node, host, cluster, scope).boxed_local())
        .collect()
}

/// Acts on each target in turn and prints the results.
pub(super) async fn run(
    targets: impl Iterator<Item = impl Future<Output = Result<Target, CommandError>>>,
    output: Output,
    action: impl AsyncFn(&Target) -> Result<Outcome, CommandError>,
) -> Result<Exit, CommandError> {
    let mut errors = Vec::new();
    let mut any_succeeded = false;
    for target in targets {
        let result = async {
            let target = target.await?;
            print(target.name(), action(&target).await?, output);
            Ok(())
        };
        match result.await {
            Ok(()) => any_succeeded = true,
            Err(error) => errors.push(error),
        }
    }
    finish(errors, any_succeeded, output)
}

pub(super) fn print(node: &str, (status, detail): Outcome, output: Output) {
    if output.is_json() {
        let mut object = json!({ "node": node, "result": status });
        if let Some(detail) = detail {
            object["detail"] = Value::from(detail);
        }
        output::print_line(object);
    } else {
        let detail = detail.map_or_else(String::new, |detail| format!("  {detail}"));
        output::print_line(format_args!("{node} {status}{detail}"));
    }
}

/// Returns the last error and prints the others.
pub(super) fn finish(
    mut errors: Vec<CommandError>,
    any_succeeded: bool,
    output: Output,
) -> Result<Exit, CommandError> {
    let last = errors.pop();
    for error in errors {
        error.print(output.is_json());
    }
    match last {
        None => Ok(Exit::Ok),
        Some(last) if any_succeeded => Err(last.exit(Exit::Partial)),
        Some(last) => Err(last),
    }
}
