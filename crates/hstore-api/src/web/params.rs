//! Parses and validates path and query parameters against a route's declarations.
//!
//! Invariant: every parsed parameter is declared by the route, occurs once and has a valid value.

use bytes::Bytes;

use super::percent;
use super::problem::Problem;

/// The part of a request that holds a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// A `{name}` placeholder in the path.
    Path,
    Query,
    /// The handler parses the header itself. A conditional header is refused unless it is declared.
    Header,
}

/// The type of a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// `true` or `false`. The bare name means `true`.
    Flag,
    /// An integer within inclusive bounds.
    Number(i64, i64),
    /// Any bytes, percent-encoded.
    Bytes,
    /// One of the listed strings.
    Choice(&'static [&'static str]),
}

/// A parameter declaration.
#[derive(Clone, Copy, Debug)]
pub(super) struct Param {
    pub(super) name: &'static str,
    pub(super) location: Location,
    pub(super) kind: Kind,
    pub(super) description: &'static str,
}

/// Percent-decoded path parameters.
pub(super) type PathParams = Vec<(&'static str, Vec<u8>)>;

impl Param {
    pub(super) const fn query(name: &'static str, kind: Kind, description: &'static str) -> Param {
        Param {
            name,
            location: Location::Query,
            kind,
            description,
        }
    }

    pub(super) const fn path(name: &'static str, kind: Kind, description: &'static str) -> Param {
        Param {
            location: Location::Path,
            ..Param::query(name, kind, description)
        }
    }

    pub(super) const fn header(name: &'static str, description: &'static str) -> Param {
        Param {
            location: Location::Header,
            ..Param::query(name, Kind::Bytes, description)
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Params(Vec<(&'static str, Value)>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Value {
    Flag(bool),
    Number(i64),
    Bytes(Bytes),
    Choice(&'static str),
}

impl Params {
    /// Parses the parameters. `path` is `None` if the path has invalid percent-encoding.
    pub(super) fn parse(
        declared: &'static [&'static [Param]],
        path: Option<PathParams>,
        query: Option<&str>,
    ) -> Result<Params, Problem> {
        let declared = || declared.iter().copied().flatten();
        let mut params = Params::default();
        for (name, bytes) in path.ok_or_else(|| bad_escape("the path"))? {
            let param = declared().find(|param| param.name == name);
            if let Some(param) = param.filter(|param| param.location == Location::Path) {
                params.insert(param, bytes)?;
            }
        }
        let parts = query.unwrap_or_default().split('&');
        for part in parts.filter(|part| !part.is_empty()) {
            let (name, value) = match part.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (part, None),
            };
            let name = percent::decode(name, true).ok_or_else(|| bad_escape("the query"))?;
            let param = declared()
                .find(|param| param.location == Location::Query && param.name.as_bytes() == name);
            // Ignoring a misspelled condition would turn the request into an unconditional one.
            let Some(param) = param else {
                let name = String::from_utf8_lossy(&name).into_owned();
                return Err(Problem::invalid(format!("unknown parameter {name:?}")));
            };
            let value = match value {
                None if param.kind == Kind::Flag => "true",
                value => value.unwrap_or_default(),
            };
            let value = percent::decode(value, true).ok_or_else(|| bad_escape("the query"))?;
            params.insert(param, value)?;
        }
        Ok(params)
    }

    fn insert(&mut self, param: &'static Param, bytes: Vec<u8>) -> Result<(), Problem> {
        let name = param.name;
        if self.find(name).is_some() {
            return Err(Problem::invalid(format!("duplicate parameter {name}")));
        }
        let text = std::str::from_utf8(&bytes);
        let value = match param.kind {
            Kind::Bytes => Some(Value::Bytes(bytes.into())),
            Kind::Flag => match text {
                Ok("true") => Some(Value::Flag(true)),
                Ok("false") => Some(Value::Flag(false)),
                _other => None,
            },
            Kind::Number(min, max) => {
                let digits = text.ok().filter(|text| !text.starts_with('+'));
                let number = digits.and_then(|text| text.parse().ok());
                let number = number.filter(|number| (min..=max).contains(number));
                number.map(Value::Number)
            }
            Kind::Choice(choices) => {
                let known = choices.iter().find(|choice| text == Ok(**choice));
                known.map(|choice| Value::Choice(choice))
            }
        };
        let value = value
            .ok_or_else(|| Problem::invalid(format!("{name} must be {}", describe(param.kind))))?;
        self.0.push((name, value));
        Ok(())
    }

    fn find(&self, name: &str) -> Option<&Value> {
        let found = self.0.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| value)
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.find(name) == Some(&Value::Flag(true))
    }

    pub(super) fn number(&self, name: &str) -> Option<i64> {
        match self.find(name) {
            Some(Value::Number(number)) => Some(*number),
            _other => None,
        }
    }

    pub(super) fn bytes(&self, name: &str) -> Option<Bytes> {
        match self.find(name) {
            Some(Value::Bytes(bytes)) => Some(bytes.clone()),
            _other => None,
        }
    }

    pub(super) fn choice(&self, name: &str) -> Option<&'static str> {
        match self.find(name) {
            Some(Value::Choice(choice)) => Some(choice),
            _other => None,
        }
    }
}

fn describe(kind: Kind) -> String {
    match kind {
        Kind::Bytes => "bytes".to_owned(),
        Kind::Flag => "true or false".to_owned(),
        Kind::Number(min, i64::MAX) => format!("an integer of at least {min}"),
        Kind::Number(min, max) => format!("an integer from {min} to {max}"),
        Kind::Choice(choices) => format!("one of {}", choices.join(", ")),
    }
}

fn bad_escape(location: &str) -> Problem {
    Problem::invalid(format!(
        "{location} has a percent sign without two hexadecimal digits"
    ))
}

#[cfg(test)]
mod tests {
    use hstore_core::error::ErrorCode;

    use super::*;
    use crate::web::route::Endpoint;
    use crate::web::route::Route;

    const fn param(name: &'static str, location: Location, kind: Kind) -> Param {
        Param {
            name,
            location,
            kind,
            description: "",
        }
    }

    const PARAMS: &[Param] = &[
        param("key", Location::Path, Kind::Bytes),
        param("on", Location::Query, Kind::Flag),
        param("rev", Location::Query, Kind::Number(0, 9)),
        param("word", Location::Query, Kind::Choice(&["a", "b"])),
        param("text", Location::Query, Kind::Bytes),
        param("x-head", Location::Header, Kind::Bytes),
    ];

    fn parse(query: &str) -> Result<Params, Problem> {
        let route = Route::get("/{*key}", Endpoint::Version).with_params(&[PARAMS]);
        Params::parse(
            route.params,
            Some(vec![("key", b"k\xff".to_vec())]),
            Some(query),
        )
    }

    #[test]
    fn declared_parameters_are_parsed_by_kind() {
        let params = parse("on&rev=7&word=b&text=%00a+b&").unwrap();
        assert!(params.flag("on"));
        assert_eq!(params.number("rev"), Some(7));
        assert_eq!(params.choice("word"), Some("b"));
        assert_eq!(params.bytes("text").as_deref(), Some(&b"\0a b"[..]));
        assert_eq!(params.bytes("key").as_deref(), Some(&b"k\xff"[..]));
        let params = parse("on=false&te%78t=").unwrap();
        assert!(!params.flag("on"));
        assert_eq!(params.bytes("text").as_deref(), Some(&b""[..]));
        assert_eq!((params.number("rev"), params.choice("word")), (None, None));
    }

    #[test]
    fn unknown_and_invalid_parameters_are_rejected() {
        for (query, message) in [
            ("off", "unknown parameter \"off\""),
            ("key=a", "unknown parameter \"key\""),
            ("x-head=a", "unknown parameter \"x-head\""),
            ("on=1", "on must be true or false"),
            ("on&on", "duplicate parameter on"),
            ("rev", "rev must be an integer from 0 to 9"),
            ("rev=10", "rev must be an integer from 0 to 9"),
            ("rev=-1", "rev must be an integer from 0 to 9"),
            ("rev=%2B1", "rev must be an integer from 0 to 9"),
            ("rev=1e3", "rev must be an integer from 0 to 9"),
            ("word=c", "word must be one of a, b"),
            (
                "text=%f",
                "the query has a percent sign without two hexadecimal digits",
            ),
        ] {
            let problem = parse(query).unwrap_err();
            assert_eq!(problem.code, ErrorCode::InvalidArgument);
            assert!(
                problem.detail.starts_with(message),
                "{query}: {}",
                problem.detail
            );
        }
    }
}
