//! Parses the `etcdctl txn` input format: comparisons, success operations and failure operations,
//! separated by blank lines.

use hstore_client::etcdserverpb::{Compare, TxnRequest};
use hstore_client::txn::{self, Relation, Target};

use super::clauses::{at, parse_operation, split};
use crate::failure::Failure;
use crate::input::Input;

/// etcdctl's names for comparison targets.
const TARGETS: [&str; 8] = [
    "c", "create", "lease", "mod", "val", "value", "ver", "version",
];

/// Returns whether `text` starts with an etcdctl comparison, or with a blank line (no comparisons)
/// and an operation.
pub(super) fn is_etcd(text: &str) -> bool {
    let is_blank = text.lines().next().map(str::trim) == Some("");
    let first = text.split_whitespace().next().map(str::to_ascii_lowercase);
    let is_operation = matches!(first.as_deref(), Some("put" | "get" | "del"));
    has_comparison(text) || (is_blank && is_operation)
}

pub(super) fn has_comparison(text: &str) -> bool {
    let target = text.trim_start().split_once('(');
    target.is_some_and(|(target, _rest)| TARGETS.contains(&target))
}

pub(super) fn parse(input: Input, text: &str) -> Result<TxnRequest, Failure> {
    let mut clauses = TxnRequest::default();
    let is_filled = |(_, line): &(usize, &str)| !line.is_empty();
    let compares = has_comparison(text);
    let lines = (1..).zip(text.lines().map(str::trim));
    if let Some((number, _)) = lines.clone().find(|(_, line)| has_octal_escape(line)) {
        return Err(Failure::Usage(format!(
            "line {number}: octal escapes are not supported; write a byte in hexadecimal, as in \\x0a"
        )));
    }
    let mut lines = lines.skip_while(|line| compares && !is_filled(line));
    for (number, line) in lines.by_ref().take_while(is_filled) {
        clauses
            .compare
            .push(comparison(input, line).map_err(at("line", number))?);
    }
    for branch in [&mut clauses.success, &mut clauses.failure] {
        for (number, line) in lines.by_ref().take_while(is_filled) {
            branch.push(parse_operation(input, line).map_err(at("line", number))?);
        }
    }
    if let Some((number, line)) = lines.find(|line| is_filled(line) && !line.1.starts_with('#')) {
        return Err(Failure::Usage(format!(
            "line {number}: `{line}` follows the last section; separate the comparisons, the \
             success operations and the failure operations with one blank line each"
        )));
    }
    Ok(clauses)
}

/// etcdctl reads `\012` as one byte, which would here become a zero byte and two digits.
fn has_octal_escape(line: &str) -> bool {
    let is_octal = |bytes: &[u8]| matches!(bytes, [b'\\', b'0', b'0'..=b'7', b'0'..=b'7']);
    line.split("\\\\")
        .any(|part| part.as_bytes().windows(4).any(is_octal))
}

/// Parses a comparison of the form `target("key") = "operand"`.
fn comparison(input: Input, line: &str) -> Result<Compare, Failure> {
    let invalid = || {
        Failure::Usage(format!(
            "`{line}`: expected TARGET(\"KEY\") = \"VALUE\", with =, !=, > or <"
        ))
    };
    let (target, rest) = line.split_once('(').ok_or_else(invalid)?;
    let (key, rest) = split_key(rest).ok_or_else(invalid)?;
    let rest = rest.trim_start();
    let (relation, rest) = [
        ("!=", Relation::NotEqual),
        ("=", Relation::Equal),
        (">", Relation::Greater),
        ("<", Relation::Less),
    ]
    .into_iter()
    .find_map(|(sign, relation)| Some((relation, rest.strip_prefix(sign)?)))
    .ok_or_else(invalid)?;
    let [key] = <[_; 1]>::try_from(split(key)?).map_err(|_words| invalid())?;
    let [operand] = <[_; 1]>::try_from(split(rest)?).map_err(|_words| invalid())?;
    let number =
        |radix| i64::from_str_radix(&operand.to_string_lossy(), radix).map_err(|_| invalid());
    let target = match target.trim() {
        "c" | "create" => Target::CreateRevision(number(10)?),
        "mod" => Target::ModRevision(number(10)?),
        "ver" | "version" => Target::Version(number(10)?),
        "lease" => Target::Lease(number(16)?),
        "val" | "value" => Target::Value(input.bytes(&operand)?),
        _ => return Err(invalid()),
    };
    Ok(txn::compare(input.key(&key)?, relation, target))
}

/// Splits at the first unquoted `)`, returning the still-quoted key and the remainder.
fn split_key(rest: &str) -> Option<(&str, &str)> {
    let mut quoted = false;
    let mut escaped = false;
    for (index, ch) in rest.char_indices() {
        match ch {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => quoted = !quoted,
            ')' if !quoted => return Some((&rest[..index], &rest[index + 1..])),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use hstore_client::KeyRange;

    use super::*;
    use crate::fixtures::PLAIN;

    #[test]
    fn parses_etcdctl_format() {
        let text = "value(\"f)oo\") = \"b ar\"\nmod(\"k\") > \"0\"\n\nput foo won\nget foo \
                    --prefix\n\ndel foo\n\n";
        assert!(is_etcd(text) && !is_etcd("if exists k\n") && !is_etcd(""));
        let expected = TxnRequest {
            compare: vec![
                txn::compare("f)oo", Relation::Equal, Target::Value("b ar".into())),
                txn::compare("k", Relation::Greater, Target::ModRevision(0)),
            ],
            success: vec![
                txn::put("foo", "won"),
                txn::get(KeyRange::prefix(&"foo".into())),
            ],
            failure: vec![txn::delete(KeyRange::One("foo".into()))],
        };
        assert_eq!(parse(PLAIN, text).unwrap(), expected);
        for line in ["create(k) = 0", "\n\nc(k) = 0", "c(\"k\") = \"0\""] {
            let parsed = parse(PLAIN, line).unwrap();
            let expected = txn::compare("k", Relation::Equal, Target::CreateRevision(0));
            assert_eq!(parsed.compare, [expected], "{line}");
        }
    }

    #[test]
    fn comparisons_are_optional() {
        let text = "\nput k v\n\n\n";
        assert!(is_etcd(text) && !is_etcd("\nthen put k v\n"));
        assert_eq!(parse(PLAIN, text).unwrap().success, [txn::put("k", "v")]);
    }

    #[test]
    fn invalid_input_is_rejected() {
        for text in [
            "value(\"k\" = \"v\"",
            "value(\"k\") ~ \"v\"",
            "mod(\"k\") = \"x\"",
            "value(\"\") = \"v\"",
            "value(\"k\") = a b",
            "value(\"k\") = a\n\n\nput k b\n\nput k c\n",
            "value(\"k\") = \"v\"\n\nnonsense k\n",
        ] {
            let failure = parse(PLAIN, text).unwrap_err();
            assert_eq!(failure.exit() as u8, 2, "{text}: {failure}");
            let position = format!("line {}: ", text.lines().count());
            assert!(failure.to_string().starts_with(&position), "{failure}");
        }
    }
}
