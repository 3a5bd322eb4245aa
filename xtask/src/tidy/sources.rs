//! Per-file rules: module docs, file length, plain bindings, use of openraft and of Linux, audited
//! writes and machine-specific paths.
//!
//! The rules see only a file's name and contents, and never access the disk.

use std::path::Path;

use super::Violation;
use super::modules::{API_DIR, API_LAYERS};

const LINES_MAX: usize = 800;

/// Machine-specific path prefixes, split in two so that this file passes the check.
const MACHINE_PATHS: &[(&str, &str)] = &[
    ("/ho", "me/"),
    ("/ro", "ot/"),
    ("/Us", "ers/"),
    ("/wo", "rk/"),
];

/// The only directory whose code may refer to openraft.
const CONSENSUS_DIR: &str = "crates/hstore-node/src/raft/";

/// The calls of a node that write keys, which only `pipeline/write` may make.
const KEY_WRITES: [&str; 6] = ["submit", "propose", "change", "claim", "proclaim", "resign"];

/// Code that only works on Linux, has another effect elsewhere, or selects a system.
const PLATFORM_WORDS: &[&str] = &[
    "\"/proc",
    "\"/sys",
    "\"proc/",
    "\"sys/",
    "/etc/machine-id",
    "Boottime",
    "OFlags::DIRECT ",
    "OFlags::NOATIME",
    "OFlags::PATH",
    "SocketFlags",
    "fadvise(",
    "fallocate(",
    "hstore_portable",
    "nice(",
    "os::linux",
    "peercred(",
    "preadv2(",
    "statfs(",
    "statx(",
    "subreaper(",
    "sysinfo::",
    "target_os",
    "xdg-open",
];

/// The code generated from `proto/`.
const GENERATED_DIR: &str = "crates/hstore-proto/src/generated/";

/// Returns the violations in one file.
pub(super) fn check(name: &str, text: &str) -> Vec<Violation> {
    let mut violations = Vec::new();
    let is_rust = Path::new(name)
        .extension()
        .is_some_and(|extension| extension == "rs");
    if is_rust && !name.starts_with(GENERATED_DIR) {
        if !text.starts_with("//!") {
            violations.push(Violation::new(
                name,
                "does not start with `//!`; document the module's purpose and invariants",
            ));
        }
        let lines = text.lines().count();
        if lines > LINES_MAX {
            violations.push(Violation::new(
                name,
                format!("has {lines} lines (limit: {LINES_MAX}); split the file"),
            ));
        }
        violations.extend(tuple_bindings(text).map(|line| {
            let message = "binds several values through a tuple; write one `let` for each";
            Violation::new(format!("{name}:{line}"), message)
        }));
        if !name.starts_with(CONSENSUS_DIR)
            && let Some(line) = text.lines().position(uses_openraft)
        {
            violations.push(Violation::new(
                format!("{name}:{}", line + 1),
                format!("uses openraft outside {CONSENSUS_DIR}"),
            ));
        }
    }
    violations.extend(check_platform(name, text));
    violations.extend(check_key_writes(name, text).map(|message| Violation::new(name, message)));
    // The lockfile is generated, and the license is third-party text.
    if name != "Cargo.lock" && name != "LICENSE" {
        for (number, line) in text.lines().enumerate() {
            if MACHINE_PATHS.iter().any(|path| contains_path(line, *path)) {
                violations.push(Violation::new(
                    format!("{name}:{}", number + 1),
                    "contains a machine-specific path; use the workspace root, a flag or a \
                     variable",
                ));
            }
        }
    }
    violations
}

/// Keeps what depends on the system in the `platform` module of each crate (ADR 0044).
fn check_platform(name: &str, text: &str) -> Option<Violation> {
    let (package, path) = name.strip_prefix("crates/")?.split_once("/src/")?;
    // That crate consists of calls to the C library.
    let is_exempt = package == "hstore-malloc" || path.starts_with("platform");
    if is_exempt || path.contains("tests") || Path::new(path).extension()? != "rs" {
        return None;
    }
    let lines = text.split("\nmod tests {").next()?.lines().enumerate();
    let mut code = lines.filter(|(_, line)| !line.trim_start().starts_with("//"));
    code.find_map(|(number, line)| {
        let word = PLATFORM_WORDS.iter().find(|word| line.contains(**word))?;
        Some(Violation::new(
            format!("{name}:{}", number + 1),
            format!("has `{word}`, which depends on the system; move it to the `platform` module"),
        ))
    })
}

fn check_key_writes(name: &str, text: &str) -> Option<String> {
    let path = name.strip_prefix(API_DIR)?;
    let is_in_layer = API_LAYERS.iter().any(|layer| path.starts_with(layer));
    if !is_in_layer || path.contains("tests") || path.starts_with("pipeline/write") {
        return None;
    }
    let code: String = text
        .split("\nmod tests {")
        .next()?
        .split_whitespace()
        .collect();
    let call = KEY_WRITES
        .iter()
        .find(|it| code.contains(&format!("node.{it}(")))?;
    Some(format!(
        "calls Node::{call}, which bypasses the audit log; use pipeline::write"
    ))
}

/// Returns the lines on which a statement of the form `let (a, b) = (x, y);` starts.
fn tuple_bindings(text: &str) -> impl Iterator<Item = usize> {
    let starts = text.match_indices("let (").filter(|(offset, _)| {
        let is_statement = text[..*offset].trim_end_matches(' ').ends_with('\n');
        let after_pattern = after_parentheses(&text[*offset..]).filter(|_| is_statement);
        let value = after_pattern.and_then(|rest| rest.trim_start().strip_prefix('='));
        let tuple = value.map(str::trim_start).filter(|it| it.starts_with('('));
        (tuple.and_then(after_parentheses)).is_some_and(|rest| rest.starts_with(';'))
    });
    starts.map(|(offset, _)| text[..offset].matches('\n').count() + 1)
}

/// Returns the text after the first pair of matching parentheses.
fn after_parentheses(text: &str) -> Option<&str> {
    let mut depth = 0;
    let end = text.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        c == ')' && depth == 0
    })?;
    Some(&text[end + 1..])
}

fn uses_openraft(line: &str) -> bool {
    let code = line.trim_start();
    !code.starts_with("//") && code.contains(concat!("open", "raft::"))
}

/// Returns whether a word in `line` starts with the path, so `a/home/b` does not match.
fn contains_path(line: &str, (head, tail): (&str, &str)) -> bool {
    let path = format!("{head}{tail}");
    line.match_indices(&path).any(|(offset, _)| {
        line[..offset]
            .chars()
            .next_back()
            .is_none_or(|before| !before.is_alphanumeric() && !"._-~}*".contains(before))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODULE_DOC: &str = "//! A module.\n";

    fn messages(name: &str, text: &str) -> Vec<String> {
        check(name, text).into_iter().map(|v| v.message).collect()
    }

    #[test]
    fn rust_file_requires_module_doc() {
        assert!(messages("crates/a/src/lib.rs", MODULE_DOC).is_empty());
        assert_eq!(messages("crates/a/src/lib.rs", "use std::fmt;\n").len(), 1);
        assert!(messages("README.md", "# A title\n").is_empty());
    }

    #[test]
    fn file_length_is_limited_to_800_lines() {
        let lines = |n: usize| format!("{MODULE_DOC}{}", "// x\n".repeat(n - 1));
        assert!(messages("a.rs", &lines(800)).is_empty());
        assert_eq!(messages("a.rs", &lines(801)).len(), 1);
    }

    #[test]
    fn each_value_has_a_binding_of_its_own() {
        for (statement, is_allowed) in [
            ("let (a, b) = (x, f(y));", false),
            ("let (a, (b, c)) = (\n x,\n y,\n);", false),
            ("let (a, b) = split(x);", true),
            ("let (a, b) = (x + y).split();", true),
            ("let (Some(a), Some(b)) = (x, y) else { return };", true),
        ] {
            let lines: Vec<_> = tuple_bindings(&format!("{{\n    {statement}")).collect();
            assert_eq!(lines, &[2][usize::from(is_allowed)..], "{statement}");
        }
    }

    #[test]
    fn reports_machine_specific_paths() {
        for (head, tail) in MACHINE_PATHS {
            let text = format!("see {head}{tail}somebody/hstore\n");
            assert_eq!(messages("docs/a.md", &text).len(), 1, "{text}");
            let inside = format!("see example{head}{tail}somebody\n");
            assert!(messages("docs/a.md", &inside).is_empty(), "{inside}");
            assert!(messages("Cargo.lock", &text).is_empty());
        }
    }

    #[test]
    fn linux_is_used_only_in_platform_modules() {
        let code = "read(\"/proc/stat\");\n";
        for (path, text, is_allowed) in [
            ("crates/a/src/lib.rs", code, false),
            ("crates/a/src/os/platform.rs", code, false),
            ("crates/a/src/platform/linux.rs", code, true),
            ("crates/a/src/tests.rs", code, true),
            ("crates/a/src/lib.rs", &format!("// {code}"), true),
        ] {
            assert_eq!(check_platform(path, text).is_none(), is_allowed, "{path}");
        }
    }

    #[test]
    fn services_do_not_write_directly() {
        let check_api = |path| check_key_writes(&format!("{API_DIR}{path}"), "node\n.resign()");
        assert!(check_api("services/a.rs").is_some());
        assert_eq!(check_api("pipeline/write/mod.rs"), None);
    }

    #[test]
    fn openraft_is_allowed_only_in_raft_module() {
        let text = format!("{MODULE_DOC}use open{}Raft;\n", "raft::");
        assert_eq!(messages("crates/hstore-node/src/node.rs", &text).len(), 1);
        assert!(messages("crates/hstore-node/src/raft/log.rs", &text).is_empty());
        let comment = format!("{MODULE_DOC}// as open{}docs says\n", "raft::");
        assert!(messages("crates/hstore-node/src/node.rs", &comment).is_empty());
    }
}
