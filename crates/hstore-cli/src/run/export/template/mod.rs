//! `export --template`: renders keys through a Jinja template.
//!
//! Invariants:
//! - A value is only data: the engine has no loader, and compiles nothing but the user's file.
//! - A key that is missing, or that the export does not read, is an error and never empty text.
//! - Fuel bounds the time and the memory of a render.

mod filters;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use hstore_client::Read;
use hstore_term::decode::to_utf8;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Rest;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value, context};

use super::files::Contents;
use crate::args::Export;
use crate::failure::Failure;
use crate::input::{INPUT_BYTES_MAX, read_bounded};
use crate::run::reconcile::Link;
use crate::run::selection::{Selection, is_folder};
use crate::text::{escape, excerpt};

/// One unit pays for an instruction, or for 64 bytes.
const FUEL: u64 = 4_000_000;
const RECURSION_MAX: usize = 100;
/// The memory for a pair, without its text.
const ENTRY_BYTES: u64 = 100;

pub(super) struct Template {
    environment: Environment<'static>,
    name: String,
}

impl Template {
    /// Reads and compiles a template.
    pub(super) fn open(path: &Path) -> Result<Template, Failure> {
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| Failure::file(path, error))?;
        let bytes = read_bounded(file, &name)?;
        let source = to_utf8(&bytes).map_err(|error| Failure::Usage(format!("{name}, {error}")))?;
        Template::compile(name, source.into_owned())
    }

    fn compile(name: String, source: String) -> Result<Template, Failure> {
        let mut environment = Environment::new();
        let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
        environment.set_syntax(syntax.expect("the delimiters are the defaults"));
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        // This makes the error name the undefined expression.
        environment.set_debug(true);
        environment.set_fuel(Some(FUEL));
        environment.set_recursion_limit(RECURSION_MAX);
        // As in Jinja, JSON and YAML are not quoted without `tojson`.
        environment.set_auto_escape_callback(|name| match minijinja::default_auto_escape_callback(
            name,
        ) {
            AutoEscape::Html => AutoEscape::Html,
            _ => AutoEscape::None,
        });
        filters::install(&mut environment);
        environment
            .add_template_owned(name.clone(), source)
            .map_err(|error| failure(&error))?;
        Ok(Template { environment, name })
    }

    /// Reads the selected keys at one revision, and renders them.
    pub(super) async fn render(
        &self,
        args: &Export,
        selection: &Selection,
        link: &mut Link<'_>,
        read: Read,
    ) -> Result<Contents, Failure> {
        let mut pairs = BTreeMap::new();
        let mut bytes = 0;
        let revision = selection.read(link, read, async |index, page| {
            let start = if args.strip_prefix {
                selection.0[index].len()
            } else {
                0
            };
            for pair in page
                .iter()
                .filter(|it| !is_folder(it) && (it.lease == 0 || !args.skip_leased))
            {
                bytes += (pair.key.len() + pair.value.len()) as u64 + ENTRY_BYTES;
                pairs.insert(pair.key.slice(start..), pair.value.clone());
            }
            if bytes > INPUT_BYTES_MAX {
                return Err(Failure::usage(
                    "a template reads at most 64 MiB; choose longer prefixes",
                ));
            }
            Ok(())
        });
        let revision = revision.await?;
        let count = pairs.len() as u64;
        let keys = Keys {
            pairs,
            prefixes: selection.0.clone(),
            is_stripped: args.strip_prefix,
        };
        let contents = self.expand(keys)?.into_bytes();
        Ok(Contents {
            bytes: contents,
            revision,
            count,
        })
    }

    fn expand(&self, keys: Keys) -> Result<String, Failure> {
        let for_get = Arc::new(keys);
        let for_scan = for_get.clone();
        let get = move |key: &str, default: Rest<Value>| for_get.get(key, default.first());
        let functions = context! {
            get => Value::from_function(get),
            scan => Value::from_function(move |prefix: &str| for_scan.scan(prefix)),
        };
        let template = self.environment.get_template(&self.name);
        template
            .and_then(|it| it.render(functions))
            .map_err(|error| failure(&error))
    }
}

/// The pairs that a template may read, and the prefixes that they are complete for.
struct Keys {
    pairs: BTreeMap<Bytes, Bytes>,
    prefixes: Vec<Bytes>,
    /// Whether the keys in `pairs` lack their prefixes.
    is_stripped: bool,
}

impl Keys {
    fn get(&self, key: &str, default: Option<&Value>) -> Result<Value, Error> {
        self.require_selected(key)?;
        match (self.pairs.get(key.as_bytes()), default) {
            (Some(value), _) => text(key.as_bytes(), value).map(Value::from),
            (None, Some(default)) => Ok(default.clone()),
            (None, None) => Err(invalid(format!(
                "the key {} does not exist; set it, or give get() a default as its second argument",
                show(key.as_bytes())
            ))),
        }
    }

    fn scan(&self, prefix: &str) -> Result<Vec<Value>, Error> {
        self.require_selected(prefix)?;
        let pairs = self
            .pairs
            .range(Bytes::copy_from_slice(prefix.as_bytes())..);
        let pairs = pairs.take_while(|(key, _)| key.starts_with(prefix.as_bytes()));
        pairs
            .map(|(key, value)| {
                let value = text(key, value)?;
                let key = text(key, key)?;
                Ok(context! { key, name => &key[prefix.len()..], value })
            })
            .collect()
    }

    fn require_selected(&self, key: &str) -> Result<(), Error> {
        let key = key.as_bytes();
        let prefix = self.prefixes.iter().find(|it| key.starts_with(it));
        let occurs = |prefix: &Bytes| {
            let next = self.pairs.range(prefix.clone()..).next();
            prefix.is_empty() || next.is_some_and(|(name, _)| name.starts_with(prefix))
        };
        let problem = match prefix {
            None if !self.is_stripped => {
                "is not under a prefix of this export; add one to the command, or correct the name"
            }
            Some(prefix) if self.is_stripped && !occurs(prefix) => {
                "still has its prefix; remove that, or omit --strip-prefix"
            }
            _ => return Ok(()),
        };
        Err(invalid(format!("{} {problem}", show(key))))
    }
}

fn text<'a>(key: &[u8], bytes: &'a [u8]) -> Result<&'a str, Error> {
    let reason = || {
        format!(
            "the key {} is binary; deliver it with `export --dir`",
            show(key)
        )
    };
    str::from_utf8(bytes).map_err(|_| invalid(reason()))
}

fn show(key: &[u8]) -> String {
    excerpt(&escape(key), 100)
}

fn invalid(reason: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, reason)
}

fn failure(error: &Error) -> Failure {
    let reason = match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) => {
            "the template needs too much time or memory; simplify its loops".to_owned()
        }
        (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
        (kind, Some(detail)) => format!("{kind}: {detail}"),
        (kind, None) => kind.to_string(),
    };
    let name = error.name().unwrap_or("the template");
    Failure::Usage(format!(
        "{name}, line {}: {reason}",
        error.line().unwrap_or(1)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(name: &str, source: &str) -> String {
        let pairs = [
            ("app/db", &br#"{"port":5432,"tls":true,"ca":null}"#[..]),
            ("app/key", b"\xff"),
            ("app/motd", b"{{ 6 * 7 }} <hunter2>"),
            ("app/off", b"False\n"),
            ("web/a", b"a:80"),
            ("web/b", b"b:80"),
        ];
        let keys = Keys {
            pairs: pairs.map(|(key, value)| (key.into(), value.into())).into(),
            prefixes: vec!["app/".into(), "web/".into()],
            is_stripped: false,
        };
        let template = Template::compile(name.to_owned(), source.to_owned());
        let result = template.and_then(|it| it.expand(keys));
        result.unwrap_or_else(|failure| format!("!{failure}"))
    }

    #[test]
    fn keys_lists_and_json_are_rendered_as_data() {
        for (source, expected) in [
            ("{{ get('app/motd') }}\n", "{{ 6 * 7 }} <hunter2>\n"),
            (
                "{{ get('app/pool', 10) }} {{ get('app/x', none) is none }}",
                "10 true",
            ),
            (
                "{% for it in scan('web/') %}{{ it.name }}={{ it.value }};{% endfor %}",
                "a=a:80;b=b:80;",
            ),
            (
                "{% set db = get('app/db') | fromjson %}{{ db.port }} {{ db.tls }}",
                "5432 true",
            ),
            ("{{ get('app/off') | bool }} {{ 1 | bool }}", "false true"),
            (
                "{{ scan('web/') | map(attribute='value') | join(',') }}",
                "a:80,b:80",
            ),
            ("{{ {'a': none} | tojson(indent=1) }}", "{\n \"a\": null\n}"),
            ("{{ get('web/a') | tojson }}{{ 'x' if false }}", "\"a:80\""),
        ] {
            assert_eq!(render("t.yaml.j2", source), expected);
        }
        assert!(render("t.html.j2", "{{ get('app/motd') }}").ends_with("&lt;hunter2&gt;"));
    }

    #[test]
    fn filters_refuse_an_attribute_that_does_not_exist() {
        for filter in [
            "groupby(?)",
            "join(',', attribute=?)",
            "join(',', ?)",
            "map(attribute=?)",
            "max(attribute=?)",
            "rejectattr(?)",
            "selectattr(?, 'eq', 1)",
            "sort(attribute=?)",
            "unique(attribute=?)",
        ] {
            let with = |name| {
                render(
                    "t",
                    &format!("{{{{ scan('web/') | {} }}}}", filter.replace('?', name)),
                )
            };
            assert!(with("'vlaue'").contains("no `vlaue`"), "{filter}");
            assert!(
                !with("'value'").starts_with('!'),
                "{filter}: {}",
                with("'value'")
            );
        }
        for filter in [
            "selectattr('x', 'defined')",
            "map(attribute='x', default='')",
        ] {
            assert_eq!(
                render("t", &format!("{{{{ scan('web/') | {filter} | join }}}}")),
                ""
            );
        }
    }

    #[test]
    fn mistakes_name_their_line_and_no_value() {
        let loops = "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}";
        for (source, cause) in [
            ("{{ hots }}", "hots"),
            ("{{ (get('app/db') | fromjson).prot }}", "prot"),
            ("{{ (get('app/db') | fromjson).ca }}", "null"),
            ("{{ get('app/typo') }}", "app/typo does not exist"),
            ("{{ get('ap/pool', 1) }}", "not under a prefix"),
            ("{{ scan('') }}", "not under a prefix"),
            ("{{ {'a': [nope]} | tojson }}", "undefined"),
            ("{{ [nope] }}", "undefined"),
            (
                "{{ scan('web/') | map(attribute='vlaue') | join }}",
                "undefined",
            ),
            ("{{ get('app/motd') | bool }}", "true or false"),
            ("{{ '[12345678901234567890123]' | fromjson }}", "rounded"),
            ("{{ get('app/key') }}", "binary"),
            ("{{ get('app/motd') | fromjson }}", "not JSON"),
            ("{{ get('app/motd') | int }}", ""),
            ("{% include '/etc/passwd' %}", "syntax error"),
            (loops, "too much time"),
            ("{{ 'x' * 99999999 * 9 }}", ""),
            (
                "{% macro f() %}{{ f() }}{% endmacro %}{{ f() }}",
                "recursion",
            ),
        ] {
            let error = render("t", &format!("\n{source}"));
            assert!(
                error.starts_with("!t, line 2: ") && error.contains(cause),
                "{error:.300}"
            );
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
