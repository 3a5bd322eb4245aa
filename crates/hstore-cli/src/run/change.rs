//! The commands that apply and manage change functions.

use std::ffi::OsStr;

use bytes::Bytes;
use hstore_client::change::{Function, Query, parse_function};
use hstore_core::change::Change as BuiltIn;
use hstore_term::decode::to_utf8;

use super::Context;
use crate::args::{Append, Bounds, Change, Count, Functions, Patch, QueryKind, QueryOptions};
use crate::failure::Failure;
use crate::report::{ChangeData, Data};

/// Runs `incr` or `decr`, whose built-in function is `name`.
pub(super) async fn count(context: &Context, name: &str, args: &Count) -> Result<Data, Failure> {
    let Bounds { min, max } = args.bounds;
    let function = parse_function(name, Some(args.n.to_string().into()), min, max)?;
    let query = query(&args.query);
    let Some(ttl) = args.ttl else {
        return apply(context, &args.key, function, query).await;
    };
    let change = BuiltIn::new(context.input.key(&args.key)?, function, query);
    let outcome = super::ttl::change_or_create(&context.client, &change, ttl).await?;
    Ok(Data::Change(ChangeData::Applied(outcome)))
}

pub(super) async fn append(context: &Context, args: &Append) -> Result<Data, Failure> {
    let value = args.source.value.as_ref();
    let file = args.source.file.as_ref();
    let function = Function::Append(context.input.value(value, file).await?);
    apply(context, &args.key, function, query(&args.query)).await
}

pub(super) async fn patch(context: &Context, args: &Patch) -> Result<Data, Failure> {
    let patch = context.input.value(args.text.as_ref(), args.file.as_ref());
    let patch = json_text(&patch.await?)?;
    let function = if patch.trim_ascii_start().starts_with(b"[") {
        Function::JsonPatch(patch)
    } else {
        Function::MergePatch(patch)
    };
    apply(context, &args.key, function, query(&args.query)).await
}

pub(super) async fn change(context: &Context, args: &Change) -> Result<Data, Failure> {
    let argument = match (args.arg.as_ref(), args.file.as_ref()) {
        (None, None) => None,
        (arg, file) => Some(context.input.value(arg, file).await?),
    };
    let Bounds { min, max } = args.bounds;
    let function = match parse_function(&args.function, argument, min, max)? {
        Function::MergePatch(patch) => Function::MergePatch(json_text(&patch)?),
        Function::JsonPatch(patch) => Function::JsonPatch(json_text(&patch)?),
        function => function,
    };
    let query = match &args.query_arg {
        Some(argument) => Query::Function(context.input.bytes(argument)?),
        None => query(&args.query),
    };
    apply(context, &args.key, function, query).await
}

pub(super) async fn functions(context: &Context, command: &Functions) -> Result<Data, Failure> {
    let Context { client, input, .. } = context;
    let data = match command {
        Functions::Add { name, file } => {
            let module = super::module::read(*input, file).await?;
            client.add_function(name, module).await?;
            ChangeData::Done
        }
        Functions::List => ChangeData::Functions(client.functions().await?),
        Functions::Remove { function } => {
            client.remove_function(function).await?;
            ChangeData::Done
        }
    };
    Ok(Data::Change(data))
}

async fn apply(
    context: &Context,
    key: &OsStr,
    function: Function,
    query: Query,
) -> Result<Data, Failure> {
    let key = context.input.key(key)?;
    let outcome = context.client.change(key, function, query).await?;
    Ok(Data::Change(ChangeData::Applied(outcome)))
}

fn query(options: &QueryOptions) -> Query {
    match (&options.pointer, options.query) {
        (Some(pointer), _) => Query::Pointer(pointer.clone()),
        (None, None | Some(QueryKind::New)) => Query::NewValue,
        (None, Some(QueryKind::Old)) => Query::OldValue,
        (None, Some(QueryKind::Nothing)) => Query::Nothing,
    }
}

/// Converts a patch to UTF-8 without a byte order mark, which some editors write.
fn json_text(patch: &[u8]) -> Result<Bytes, Failure> {
    let text = to_utf8(patch).map_err(|error| Failure::Usage(format!("the patch, {error}")))?;
    Ok(text.into_owned().into())
}
