//! Applies a JSON Patch or a merge patch and a pointer query in the state machine.
//!
//! Properties:
//! - The result equals that of the `json-patch` crate, which earlier releases used for the entries
//!   that must still replay.
//! - Damaged text never causes a panic.

use arbitrary::{Arbitrary, Unstructured};
use hstore_core::auth::Principal;
use hstore_core::change::{Change, ChangeCommand, ChangeReply, Function, Query};
use hstore_core::command::{Command, Proposal};
use hstore_core::id::LogIndex;
use hstore_core::machine::Machine;
use hstore_core::outcome::Reply;
use hstore_core::testing::MemoryView;
use serde_json::{Value, json};

use crate::mutation::{Mutation, mutate};

/// Few names, so that paths often exist. They include everything that a pointer treats specially.
const NAMES: [&str; 12] = [
    "a", "a", "b", "0", "0", "1", "-", "01", "", "~", "/", "é\n\"",
];

/// A document, a patch and a query.
#[derive(Debug)]
pub struct Input {
    document: Value,
    is_merge: bool,
    patch: Value,
    query: String,
    /// Damage to the text of the document and of the patch.
    damage: Option<(Vec<Mutation>, Vec<Mutation>)>,
}

impl<'a> Arbitrary<'a> for Input {
    fn arbitrary(source: &mut Unstructured<'a>) -> arbitrary::Result<Input> {
        let document = value(source, 4)?;
        let is_merge = source.ratio(1, 5)?;
        let patch = if is_merge {
            value(source, 4)?
        } else {
            let operations = (0..source.int_in_range(1..=3)?).map(|_| {
                let op =
                    source.choose(&["add", "add", "copy", "move", "remove", "replace", "test"])?;
                let path = pointer(source, &document)?;
                let from = pointer(source, &document)?;
                Ok(json!({ "op": op, "path": path, "from": from, "value": value(source, 2)? }))
            });
            operations.collect::<arbitrary::Result<_>>()?
        };
        Ok(Input {
            query: pointer(source, &document)?,
            damage: source
                .ratio(1, 8)?
                .then(|| source.arbitrary())
                .transpose()?,
            document,
            is_merge,
            patch,
        })
    }
}

fn value(source: &mut Unstructured<'_>, depth: u8) -> arbitrary::Result<Value> {
    let len = source.int_in_range(0..=3)?;
    Ok(
        match source.int_in_range(0..=if depth == 0 { 2 } else { 8 })? {
            0 => Value::Null,
            1 => len.into(),
            2 => (*source.choose(&NAMES)?).into(),
            3..6 => (0..len)
                .map(|_| value(source, depth - 1))
                .collect::<arbitrary::Result<_>>()?,
            _ => (0..len)
                .map(|_| Ok((*source.choose(&NAMES)?, value(source, depth - 1)?)))
                .collect::<arbitrary::Result<_>>()?,
        },
    )
}

/// Returns a pointer that mostly follows the document.
fn pointer(source: &mut Unstructured<'_>, document: &Value) -> arbitrary::Result<String> {
    let mut pointer = String::new();
    for _ in 0..source.int_in_range(0..=3)? {
        let name = match document.pointer(&pointer) {
            Some(Value::Object(members)) if !members.is_empty() && source.ratio(3, 4)? => {
                source.choose_iter(members.keys())?.clone()
            }
            Some(Value::Array(items)) if source.ratio(3, 4)? => {
                source.int_in_range(0..=items.len())?.to_string()
            }
            Some(Value::Array(_) | Value::Object(_)) => (*source.choose(&NAMES)?).to_owned(),
            _ if source.ratio(7, 8)? => break,
            _ => "a".to_owned(),
        };
        pointer = format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"));
    }
    Ok(pointer)
}

/// Checks the properties. Returns whether the patch applied.
pub fn run(input: &Input) -> bool {
    let [mut document, mut patch] =
        [&input.document, &input.patch].map(|it| format!("{it:#}").into_bytes());
    if let Some(damage) = &input.damage {
        mutate(&mut document, &damage.0);
        mutate(&mut patch, &damage.1);
    }
    let mut machine = Machine::default();
    let mut view = MemoryView::default();
    let mut index = 0;
    let mut apply = |function, query| {
        let change = Change::new("k".into(), function, query);
        let command = Command::Change(Box::new(ChangeCommand {
            change,
            value_bytes_max: 1 << 20,
        }));
        let encoded = Proposal::new(Principal::Anonymous, command).encode();
        index += 1;
        let Ok(outcome) = machine.apply(&mut view, LogIndex(index), &encoded);
        match outcome.result.unwrap() {
            Reply::Change(ChangeReply::Done { result, .. }) => Some(result),
            _failed => None,
        }
    };
    apply(Function::SetIfAbsent(document.into()), Query::Nothing).unwrap();
    let function = if input.is_merge {
        Function::MergePatch
    } else {
        Function::JsonPatch
    };
    let patched = apply(function(patch.into()), Query::NewValue).flatten();
    let part = apply(
        Function::SetIfAbsent("".into()),
        Query::Pointer(input.query.clone()),
    );
    if input.damage.is_none() {
        let parse = |text: &[u8]| serde_json::from_slice::<Value>(text).unwrap();
        let expected = reference(input);
        assert_eq!(patched.as_deref().map(parse), expected);
        let stored = expected.as_ref().unwrap_or(&input.document);
        assert_eq!(
            part.unwrap().as_deref().map(parse).as_ref(),
            stored.pointer(&input.query)
        );
    }
    patched.is_some()
}

fn reference(input: &Input) -> Option<Value> {
    let mut document = input.document.clone();
    if input.is_merge {
        json_patch::merge(&mut document, &input.patch);
    } else {
        let patch: json_patch::Patch = serde_json::from_value(input.patch.clone()).unwrap();
        json_patch::patch(&mut document, &patch).ok()?;
    }
    Some(document)
}
