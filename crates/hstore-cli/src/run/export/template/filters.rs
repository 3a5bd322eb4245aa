//! The filters and the output of a template, where the engine's own would hide a mistake.

use minijinja::value::{Rest, Serde, ValueKind, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, Value, filters};

use super::invalid;

/// A float holds every integer below this.
const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
/// The bytes of text that one unit of fuel pays for, as in the engine.
const FUEL_BYTES: usize = 64;

pub(super) fn install(environment: &mut Environment<'static>) {
    // No configuration file expects Python's `True` or `None`.
    environment.set_formatter(|out, state, value| match value.kind() {
        ValueKind::None => Err(invalid(
            "the value is null; test it with `is none`".to_owned(),
        )),
        ValueKind::Bool => Ok(write!(out, "{}", value.is_true())?),
        // An `if` expression without `else` is undefined, and prints nothing.
        ValueKind::Undefined => minijinja::escape_formatter(out, state, value),
        _ => require_defined(state, value)
            .and_then(|()| minijinja::escape_formatter(out, state, value)),
    });
    environment.add_filter("bool", to_bool);
    environment.add_filter("fromjson", from_json);
    // These would take an undefined name for `null`, empty text or false. The number is the position
    // of an attribute among the arguments.
    for (name, filter, position) in [
        ("groupby", Value::from_function(filters::groupby), Some(1)),
        ("join", Value::from_function(filters::join), Some(2)),
        ("map", Value::from_function(filters::map), None),
        ("max", Value::from_function(filters::max), None),
        ("min", Value::from_function(filters::min), None),
        (
            "rejectattr",
            Value::from_function(filters::rejectattr),
            Some(1),
        ),
        (
            "selectattr",
            Value::from_function(filters::selectattr),
            Some(1),
        ),
        ("sort", Value::from_function(filters::sort), None),
        ("sum", Value::from_function(filters::sum), Some(1)),
        ("tojson", Value::from_function(filters::tojson), None),
        ("unique", Value::from_function(filters::unique), None),
    ] {
        let strict = move |state: &mut State<'_, '_>, args: Rest<ValueOrKwargs>| {
            let args = args.into_values();
            if let Some(input) = args.first() {
                require_defined(state, input)?;
                require_attribute(input, &args, position)?;
            }
            filter.call(state, &args)
        };
        environment.add_filter(name, strict);
    }
}

/// Fails if an item lacks the attribute that a filter selects, unless the arguments provide for that.
fn require_attribute(items: &Value, args: &[Value], position: Option<usize>) -> Result<(), Error> {
    let keyword = |name| {
        let value = args.last().filter(|it| it.is_kwargs())?.get_attr(name);
        value.ok().filter(|it| !it.is_undefined())
    };
    let positional = |offset: usize| args.get(position? + offset).filter(|it| !it.is_kwargs());
    let tests_presence = matches!(
        positional(1).and_then(Value::as_str),
        Some("defined" | "undefined")
    );
    let attribute = keyword("attribute").or(positional(0).cloned());
    let Some(paths) = attribute.filter(|_| !tests_presence && keyword("default").is_none()) else {
        return Ok(());
    };
    let paths = paths.to_string();
    let step = |value: Value, part: &str| {
        let key = part
            .parse::<usize>()
            .map_or_else(|_| Value::from(part), Value::from);
        value.get_item(&key).ok().filter(|it| !it.is_undefined())
    };
    for item in items.try_iter()? {
        // `sort` accepts several attributes.
        for path in paths.split(',').map(str::trim) {
            if path.split('.').try_fold(item.clone(), step).is_none() {
                return Err(Error::new(
                    ErrorKind::UndefinedError,
                    format!("an item has no `{path}`"),
                ));
            }
        }
    }
    Ok(())
}

/// Fails if any part of `value` is undefined. The fuel bounds the walk, even of a cycle.
fn require_defined(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    let mut pending = vec![value.clone()];
    while let Some(value) = pending.pop() {
        match value.kind() {
            ValueKind::Undefined => {
                return Err(Error::new(
                    ErrorKind::UndefinedError,
                    "a name or a field does not exist",
                ));
            }
            kind @ (ValueKind::Seq | ValueKind::Map) => {
                for item in value.try_iter()? {
                    let item = if kind == ValueKind::Map {
                        value.get_item(&item)?
                    } else {
                        item
                    };
                    let text_len = item.as_str().map_or(0, str::len);
                    state.consume_fuel(1 + (text_len / FUEL_BYTES) as u64)?;
                    pending.push(item);
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Every value is text, which the engine takes for true unless it is empty.
fn to_bool(state: &State<'_, '_>, value: &Value) -> Result<bool, Error> {
    match value
        .as_str()
        .map(|it| it.trim().to_ascii_lowercase())
        .as_deref()
    {
        None => filters::bool(state, value),
        Some("true" | "yes" | "on" | "1") => Ok(true),
        Some("false" | "no" | "off" | "0") => Ok(false),
        Some(_) => Err(invalid("the value is not true or false".to_owned())),
    }
}

fn from_json(text: &str) -> Result<Value, Error> {
    let parsed = serde_json::from_str(text);
    let parsed = parsed.map_err(|error| invalid(format!("the value is not JSON: {error}")))?;
    if is_rounded(&parsed) {
        return Err(invalid(
            "a number in the JSON would be rounded; write it as a string".to_owned(),
        ));
    }
    Ok(Value::from(Serde(parsed)))
}

/// The parser limits the depth.
fn is_rounded(json: &serde_json::Value) -> bool {
    match json {
        serde_json::Value::Array(items) => items.iter().any(is_rounded),
        serde_json::Value::Object(fields) => fields.values().any(is_rounded),
        _ => json.is_f64() && json.as_f64().is_some_and(|it| it.abs() >= EXACT_MAX),
    }
}
