//! A model of the change functions that shares no code with the store.

use std::fmt;

use bytes::Bytes;
use serde_json::{Map, Value};

/// The effect of a function: the new value, `None` if the key stays as it is, or the reason for a
/// failure.
pub type Effect = Result<Option<Bytes>, &'static str>;

/// A function that a change applies to a key.
#[derive(Clone, Debug)]
pub enum Function {
    /// Adds `delta` to a decimal counter, unless the sum is outside the inclusive bounds.
    Increment {
        /// The amount to add.
        delta: i64,
        /// The lowest allowed sum.
        min: Option<i64>,
        /// The highest allowed sum.
        max: Option<i64>,
    },
    /// Stores the lower of the counter and the operand.
    Min(i64),
    /// Stores the higher of the counter and the operand.
    Max(i64),
    /// Appends bytes.
    Append(Bytes),
    /// Creates the key if it is missing.
    SetIfAbsent(Bytes),
    /// Applies a JSON Merge Patch (RFC 7396). Numbers must be 64-bit integers.
    MergePatch(Bytes),
    /// Calls a user function.
    User {
        /// The function's name.
        name: &'static str,
        /// The function's argument.
        argument: Bytes,
        /// Computes the effect from the old value and the argument.
        model: fn(Option<&[u8]>, &[u8]) -> Effect,
    },
}

impl Function {
    /// Returns the effect on a key with the value `old`.
    pub fn apply(&self, old: Option<&[u8]>) -> Effect {
        let text = |number: i64| Bytes::from(number.to_string());
        match self {
            Function::Increment { delta, min, max } => {
                let sum = counter(old)?.unwrap_or(0).checked_add(*delta);
                let sum = sum.ok_or("overflow")?;
                let bounds = min.unwrap_or(i64::MIN)..=max.unwrap_or(i64::MAX);
                if bounds.contains(&sum) {
                    Ok(Some(text(sum)))
                } else {
                    Err("out_of_bounds")
                }
            }
            Function::Min(operand) => {
                let is_lower = counter(old)?.is_none_or(|old| *operand < old);
                Ok(is_lower.then(|| text(*operand)))
            }
            Function::Max(operand) => {
                let is_higher = counter(old)?.is_none_or(|old| *operand > old);
                Ok(is_higher.then(|| text(*operand)))
            }
            Function::Append(suffix) => Ok(Some([old.unwrap_or(&[]), suffix].concat().into())),
            Function::SetIfAbsent(value) => Ok(old.is_none().then(|| value.clone())),
            Function::MergePatch(patch) => {
                let patch = serde_json::from_slice(patch).map_err(|_| "invalid_patch")?;
                let old = serde_json::from_slice(old.unwrap_or(b"null"));
                let new = merge(old.map_err(|_| "wrong_type")?, patch);
                Ok(Some(new.to_string().into()))
            }
            Function::User {
                argument, model, ..
            } => model(old, argument),
        }
    }
}

/// Unlike `Debug`, this omits the model's address, which differs between processes.
impl fmt::Display for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Function::User { name, argument, .. } => write!(f, "{name}({argument:?})"),
            built_in => write!(f, "{built_in:?}"),
        }
    }
}

fn merge(target: Value, patch: Value) -> Value {
    let Value::Object(patch) = patch else {
        return patch;
    };
    let mut members = match target {
        Value::Object(members) => members,
        _ => Map::new(),
    };
    for (name, value) in patch {
        let old = members.remove(&name).unwrap_or_default();
        if !value.is_null() {
            members.insert(name, merge(old, value));
        }
    }
    Value::Object(members)
}

fn counter(value: Option<&[u8]>) -> Result<Option<i64>, &'static str> {
    let parse = |value| str::from_utf8(value).ok()?.parse().ok();
    value
        .map(|value| parse(value).ok_or("wrong_type"))
        .transpose()
}
