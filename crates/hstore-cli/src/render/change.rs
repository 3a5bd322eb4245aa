//! Renders the outcome of a change and the list of functions.

use std::io::{self, Write};

use hstore_client::v1::FunctionInfo;
use serde_json::{Value, json};

use super::view::{View, with_bytes};
use crate::report::ChangeData;
use crate::text;

pub(super) fn table(out: &mut dyn Write, view: View, data: &ChangeData) -> io::Result<()> {
    let ok = view.ok();
    match data {
        ChangeData::Applied(outcome) => match &outcome.result {
            Some(result) if view.base64 => writeln!(out, "{}", text::to_base64(result)),
            Some(result) => writeln!(out, "{}", text::display_value(result)),
            None if outcome.changed => writeln!(out, "{ok}  rev {}", outcome.revision),
            None => writeln!(out, "{ok}  unchanged  rev {}", outcome.revision),
        },
        ChangeData::Done => writeln!(out, "{ok}"),
        ChangeData::Functions(functions) => {
            let rows = functions.iter().map(|function| {
                let size = text::size(function.module_bytes);
                vec![function.name.clone(), size, digest(function)]
            });
            view.write_table(out, &["NAME", "SIZE", "SHA-256"], rows, &[1], |_| false)
        }
    }
}

pub(super) fn raw(out: &mut dyn Write, view: View, data: &ChangeData) -> io::Result<()> {
    match data {
        ChangeData::Applied(outcome) => {
            super::raw::bytes(out, view, outcome.result.as_deref().unwrap_or_default())
        }
        ChangeData::Done => Ok(()),
        ChangeData::Functions(functions) => functions
            .iter()
            .try_for_each(|function| writeln!(out, "{}", function.name)),
    }
}

pub(super) fn json(view: View, data: &ChangeData) -> Value {
    match data {
        ChangeData::Applied(outcome) => {
            let value = json!({"revision": outcome.revision.0, "changed": outcome.changed});
            match &outcome.result {
                Some(result) => with_bytes(value, view, "result", result),
                None => value,
            }
        }
        ChangeData::Done => json!({"ok": true}),
        ChangeData::Functions(functions) => {
            let functions = functions.iter().map(|function| {
                let name = &function.name;
                let bytes = function.module_bytes;
                json!({"name": name, "bytes": bytes, "sha256": digest(function)})
            });
            json!({"functions": functions.collect::<Value>()})
        }
    }
}

fn digest(function: &FunctionInfo) -> String {
    format!("{:x}", function.sha256)
}
