//! Tests of the interface, WASI and the limits, on modules in the text format.

use std::time::Duration;

use crate::{Context, LoadError, MODULE_BYTES_MAX, Module};

const CONTEXT: Context = Context {
    now: Duration::from_millis(1_700_000_000_123),
    seed: 7,
    result_bytes_max: 1000,
};

const PRELUDE: &str = r#"
    (import "hstore" "read_value" (func $value (param i32 i32) (result i32)))
    (import "hstore" "read_argument" (func $argument (param i32 i32) (result i32)))
    (import "hstore" "write_result" (func $result (param i32 i32)))
    (import "hstore" "reject" (func $reject (param i32 i32)))
    (import "hstore" "now_ms" (func $now (result i64)))
    (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
    (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
    (memory (export "memory") 2)"#;

fn compile(items: &str) -> Result<Module, LoadError> {
    Module::compile(&wat::parse_str(format!("(module {items})")).unwrap())
}

/// Returns a module with the imports of [`PRELUDE`], further items and the body of `change`.
fn module(items: &str, body: &str) -> Module {
    compile(&format!(
        r#"{PRELUDE} {items} (func $change (export "change") {body})"#
    ))
    .unwrap()
}

fn result(module: &Module) -> Vec<u8> {
    module.change(None, b"", &CONTEXT).unwrap().unwrap().into()
}

#[track_caller]
fn assert_fails(module: &Module, reason: &str, text: &str) {
    let failure = module.change(None, b"", &CONTEXT).unwrap_err();
    assert_eq!(failure.reason(), reason, "{failure}");
    assert!(failure.to_string().contains(text), "{failure}");
}

#[test]
fn counter_example_counts_and_rejects_other_values() {
    let text = include_str!("../../../examples/functions/counter.wat");
    let counter = Module::compile(&wat::parse_str(text).unwrap()).unwrap();
    let change = |old: Option<&str>| counter.change(old.map(str::as_bytes), b"", &CONTEXT);
    for (old, new) in [(None, "1"), (Some("0"), "1"), (Some("999"), "1000")] {
        assert_eq!(change(old).unwrap().unwrap(), new);
    }
    for old in ["", "-1", "1x", "1234567890123456789"] {
        let failure = change(Some(old)).unwrap_err();
        assert_eq!(failure.reason(), "rejected");
        assert!(failure.to_string().contains("the value is not a counter"));
    }
    assert_eq!(counter.query(Some(b"42"), b"", &CONTEXT).unwrap(), "42");
}

#[test]
fn reads_return_the_full_length_and_respect_the_capacity() {
    let module = module(
        "",
        "(i32.store8 (i32.const 0) (call $value (i32.const 1) (i32.const 2)))
         (i32.store8 (i32.const 4) (call $argument (i32.const 5) (i32.const 2)))
         (call $result (i32.const 0) (i32.const 8))",
    );
    let call = |old, argument| module.change(old, argument, &CONTEXT).unwrap().unwrap();
    assert_eq!(call(Some(b"abc"), b"xyzw"), b"\x03ab\0\x04xy\0"[..]);
    assert_eq!(call(Some(b""), b"x"), b"\0\0\0\0\x01x\0\0"[..]);
    assert_eq!(call(None, b""), b"\xff\0\0\0\0\0\0\0"[..]);
}

#[test]
fn no_result_differs_from_an_empty_result() {
    let idle = module("", "");
    assert_eq!(idle.change(Some(b"a"), b"", &CONTEXT).unwrap(), None);
    assert!(!idle.has_query() && idle.query(None, b"", &CONTEXT).is_err());
    assert!(result(&module("", "(call $result (i32.const 0) (i32.const 0))")).is_empty());
}

#[test]
fn no_state_survives_a_call() {
    let module = module(
        "(global $calls (mut i32) (i32.const 0))",
        "(global.set $calls (i32.add (global.get $calls) (i32.const 1)))
         (i32.store8 (i32.const 0) (global.get $calls))
         (i32.store8 (i32.const 1) (i32.add (i32.load8_u (i32.const 1)) (i32.const 1)))
         (i32.store8 (i32.const 2) (memory.grow (i32.const 1)))
         (call $result (i32.const 0) (i32.const 3))",
    );
    assert_eq!([result(&module), result(&module)], [[1, 1, 2]; 2]);
}

#[test]
fn initializers_run_first_and_set_no_result() {
    for (name, end) in [
        ("_initialize", ""),
        ("_start", "(call $exit (i32.const 0))"),
    ] {
        let initializer = format!(
            r#"(func (export "{name}")
                 (i32.store8 (i32.const 0) (i32.const 9))
                 (call $result (i32.const 0) (i32.const 2)) {end})"#
        );
        let body = "(call $result (i32.const 0) (i32.const 1))";
        assert_eq!(result(&module(&initializer, body)), [9]);
        let idle = module(&initializer, "");
        assert_eq!(idle.change(None, b"", &CONTEXT).unwrap(), None);
    }
}

#[test]
fn time_and_random_bytes_come_from_the_context() {
    let module = module(
        "",
        "(i64.store (i32.const 0) (call $now))
         (drop (call $random (i32.const 8) (i32.const 5)))
         (drop (call $random (i32.const 13) (i32.const 5)))
         (call $result (i32.const 0) (i32.const 18))",
    );
    let first = result(&module);
    assert_eq!(first[..8], 1_700_000_000_123u64.to_le_bytes());
    assert_ne!(first[8..13], first[13..]);
    assert_eq!(first, result(&module));
    let other = module.change(None, b"", &Context { seed: 8, ..CONTEXT });
    assert_ne!(other.unwrap().unwrap(), first);
}

#[test]
fn every_kind_of_endless_work_exhausts_the_fuel() {
    let text = include_str!("../../../examples/functions/loop.wat");
    let endless = Module::compile(&wat::parse_str(text).unwrap()).unwrap();
    assert_fails(&endless, "out_of_fuel", "");
    // Each loop has so few instructions that it completes unless its bytes are charged.
    let repeat = |work: &str| {
        format!(
            "(local $n i32) (loop $again {work}
               (local.tee $n (i32.add (local.get $n) (i32.const 1)))
               (br_if $again (i32.lt_u (i32.const 2000))))"
        )
    };
    let fill = repeat("(memory.fill (i32.const 0) (i32.const 1) (i32.const 131072))");
    let output = repeat(
        "(i32.store (i32.const 4) (i32.const 131072))
         (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))",
    );
    let empty_vectors =
        repeat("(drop (call $write (i32.const 1) (i32.const 8) (i32.const 60) (i32.const 0)))");
    for (items, body) in [
        (String::new(), fill.as_str()),
        (String::new(), &output),
        (String::new(), &empty_vectors),
        (format!("(func $first {fill}) (start $first)"), ""),
        (format!(r#"(func (export "_initialize") {fill})"#), ""),
    ] {
        assert_fails(&module(&items, body), "out_of_fuel", "");
    }
}

#[test]
fn traps_name_their_cause() {
    for (body, text) in [
        ("(unreachable)", "unreachable"),
        ("(call $change)", "call stack exhausted"),
        ("(call $exit (i32.const 3))", "exit with status 3"),
        ("(drop (memory.grow (i32.const 255)))", "16 MiB"),
        (
            "(drop (table.grow (ref.null func) (i32.const 10000)))",
            "cannot grow",
        ),
        ("(call_indirect (i32.const 0))", "null pointer"),
        (
            "(call $result (i32.const 131072) (i32.const 1))",
            "out of bounds",
        ),
        (
            "(call $reject (i32.const -1) (i32.const -1))",
            "out of bounds",
        ),
        (
            "(drop (call $write (i32.const 2) (i32.const 0) (i32.const 1) (i32.const 32)))
             (unreachable)",
            "executed: no luck",
        ),
    ] {
        let items = r#"(table 1 funcref) (data (i32.const 0) "\08\00\00\00\08\00\00\00no luck\n")"#;
        assert_fails(&module(items, body), "trap", text);
    }
    let largest = module("", "(drop (memory.grow (i32.const 254)))");
    assert!(largest.change(None, b"", &CONTEXT).is_ok());
}

#[test]
fn results_and_messages_are_bounded() {
    let write = |length| {
        module(
            "",
            &format!("(call $result (i32.const 0) (i32.const {length}))"),
        )
    };
    assert_eq!(result(&write(1000)).len(), 1000);
    assert_fails(&write(1001), "result_too_large", "");
    let noisy = module(
        r#"(data (i32.const 0) "a\1b[2J\r\nb")"#,
        "(memory.fill (i32.const 8) (i32.const 255) (i32.const 9000))
         (call $result (i32.const 0) (i32.const 1))
         (call $reject (i32.const 0) (i32.const 9000))",
    );
    assert_fails(&noisy, "rejected", "a [2J  b\u{fffd}");
    let failure = noisy.change(None, b"", &CONTEXT).unwrap_err();
    assert!(failure.to_string().len() < 1200);
}

#[test]
fn unusable_modules_are_rejected_when_compiled() {
    let change = r#"(func (export "change"))"#;
    let with_memory = |items: &str| format!(r#"{items} (memory (export "memory") 1) {change}"#);
    let now = r#"(import "hstore" "now_ms" (func (result i64)))"#;
    for (items, text) in [
        (String::new(), "export `change`"),
        (
            r#"(func (export "change") (param i32))"#.to_owned(),
            "export `change`",
        ),
        (
            format!(r#"{change} (global (export "query") i32 (i32.const 0))"#),
            "export `query`",
        ),
        (format!("{now} {change}"), "export its memory"),
        (with_memory(&now.repeat(129)), "more than 128 imports"),
        (
            with_memory(r#"(import "env" "open" (func))"#),
            "(env,open) is unknown",
        ),
        (
            with_memory(r#"(import "hstore" "now_ms" (func))"#),
            "(hstore,now_ms) is unknown or has the wrong type",
        ),
        (
            with_memory(r#"(import "wasi_snapshot_preview1" "x" (func))"#),
            "is unknown",
        ),
        (format!("(memory 257) {change}"), "cannot be instantiated"),
        (
            format!("(table 10001 funcref) {change}"),
            "cannot be instantiated",
        ),
        (
            "(table 1 funcref)".repeat(5) + change,
            "5 tables, and the limit is 4",
        ),
        (
            with_memory(r#"(data (i32.const 65536) "a")"#),
            "cannot be instantiated",
        ),
        (with_memory("(memory 1)"), "2 memories"),
        ("(func)".repeat(10_000) + change, "10001 functions"),
        (r#"(data "")"#.repeat(1001), "1001 data segments"),
        ("(elem func)".repeat(1001), "1001 element segments"),
        ("(global i32 (i32.const 0))".repeat(1001), "1001 globals"),
        (
            format!("(func {})", "(param i32)".repeat(33)),
            "33 parameters",
        ),
        (
            format!("(func {})", "(result i32)".repeat(33)),
            "or results",
        ),
        (
            format!("(func (result i32)) {change}"),
            "invalid or unsupported",
        ),
    ] {
        let error = compile(&items).unwrap_err().to_string();
        assert!(error.contains(text), "{text}: {error}");
    }
    let error = |bytes: &[u8]| Module::compile(bytes).unwrap_err();
    assert_eq!(error(b"(module)"), LoadError::NotWebAssembly);
    assert!(matches!(error(b"\0asm\x01"), LoadError::Invalid { .. }));
    let bytes = MODULE_BYTES_MAX + 1;
    assert_eq!(error(&vec![0; bytes]), LoadError::TooLarge { bytes });
}

#[test]
fn many_small_functions_are_accepted() {
    let module = module(&"(func nop)".repeat(9999), "");
    assert_eq!(module.change(None, b"", &CONTEXT).unwrap(), None);
}
