//! The table of INI dialects, and the choice of one.

use crate::args::{Import, IniDialect};

pub(in crate::run::import) struct Dialect {
    pub(super) id: IniDialect,
    pub(super) label: &'static str,
    /// Patterns for the end of the lowercase path, separated by spaces. Each may have one `*`.
    files: &'static str,
    /// The characters that end a name.
    pub(super) separators: &'static [char],
    /// The characters that start a comment after a value, outside quotes.
    pub(super) comments: &'static str,
    pub(super) quotes: &'static str,
    /// Whether quotes may enclose part of a value.
    pub(super) has_partial_quotes: bool,
    /// The characters that form an escape after a backslash.
    pub(super) escapes: &'static str,
    pub(super) continuation: Continuation,
    /// The value of a name that stands alone, if the dialect defines one.
    pub(super) flag: Option<&'static str>,
    /// The texts that start a reference to a variable.
    pub(super) variables: &'static [&'static str],
    /// Whether a repeated name can form a list.
    pub(super) has_lists: bool,
}

/// The way in which a value continues on the next line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuation {
    Never,
    Indent,
    OpenQuote,
    /// A final backslash, which this text replaces.
    Backslash(&'static str),
}

pub(super) const GENERIC: Dialect = Dialect {
    id: IniDialect::Generic,
    label: "INI",
    files: "",
    separators: &['=', ':'],
    comments: "",
    quotes: "",
    has_partial_quotes: false,
    escapes: "",
    continuation: Continuation::Indent,
    flag: None,
    variables: &[],
    has_lists: false,
};

/// The first dialect with a matching pattern is used.
#[rustfmt::skip]
const DIALECTS: &[Dialect] = &[
    GENERIC,
    Dialect {
        id: IniDialect::Python, label: "INI (Python)",
        files: "/setup.cfg /tox.ini /pytest.ini /mypy.ini /alembic.ini /pip.conf",
        variables: &["%("], ..GENERIC
    },
    Dialect {
        id: IniDialect::Supervisor, label: "INI (Supervisor)",
        files: "/supervisord.conf /supervisor/*.conf /supervisord.d/*.ini",
        comments: "#;", variables: &["%("], ..GENERIC
    },
    Dialect {
        id: IniDialect::Php, label: "INI (PHP)",
        files: "/php.ini /php.ini-development /php.ini-production /.user.ini /php-fpm.conf \
                /php-fpm.d/*.conf /etc/php*.ini /etc/php*.conf",
        separators: &['='], comments: ";", quotes: "\"'", has_partial_quotes: true, escapes: "\\\"$",
        continuation: Continuation::OpenQuote, variables: &["${"], has_lists: true, ..GENERIC
    },
    Dialect {
        id: IniDialect::Openssl, label: "INI (OpenSSL)",
        files: "openssl.cnf openssl.conf",
        separators: &['='], comments: "#", quotes: "\"'`", has_partial_quotes: true, escapes: "bnrt",
        continuation: Continuation::Backslash(""), variables: &["$"], ..GENERIC
    },
    Dialect {
        id: IniDialect::Mysql, label: "INI (MySQL)",
        files: "/my.cnf /.my.cnf /my.ini /my.cnf.d/*.cnf /mysql*.cnf /mariadb*.cnf",
        separators: &['='], comments: "#", quotes: "\"'", escapes: "\\\"'bnrst",
        continuation: Continuation::Never, flag: Some(""), has_lists: true, ..GENERIC
    },
    Dialect {
        id: IniDialect::Git, label: "INI (Git)",
        files: "gitconfig /.gitmodules .git/config /git/config",
        separators: &['='], comments: "#;", quotes: "\"", has_partial_quotes: true, escapes: "\\\"bnt",
        continuation: Continuation::Backslash(""), flag: Some("true"), has_lists: true, ..GENERIC
    },
    Dialect {
        id: IniDialect::Systemd, label: "INI (systemd)",
        files: ".service .socket .timer .mount .target .slice .network /systemd/*.conf",
        separators: &['='], continuation: Continuation::Backslash(" "), has_lists: true, ..GENERIC
    },
    Dialect {
        id: IniDialect::Npm, label: "INI (npm)",
        files: "npmrc",
        separators: &['='], comments: "#;", quotes: "\"'", escapes: "\\#;", variables: &["${"],
        continuation: Continuation::Never, flag: Some("true"), has_lists: true, ..GENERIC
    },
];

impl Dialect {
    /// Returns the dialect that `--dialect` or the file's path selects.
    pub(in crate::run::import) fn of(args: &Import) -> Option<&'static Dialect> {
        let path = format!("/{}", args.file.display()).to_ascii_lowercase();
        let matches = |pattern: &str| {
            let (start, end) = pattern.split_once('*').unwrap_or(("", pattern));
            // `.env.service` is not a unit.
            path.contains(start) && path.ends_with(end) && !path.contains("/.env.")
        };
        DIALECTS.iter().find(|dialect| match args.dialect {
            Some(id) => id == dialect.id,
            None => dialect.files.split_whitespace().any(matches),
        })
    }
}
