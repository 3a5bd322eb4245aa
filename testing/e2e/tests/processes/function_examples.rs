//! Builds the C change functions in examples/functions, and ordinary WASI programs, and runs them in
//! the server's interpreter with a controlled clock.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hstore_harness::world::{World, probe};
use hstore_harness::{shell, tools};
use hstore_wasm::{Context, Module};

/// Reports what a program that uses the C library can see.
const PROBE: &str = r#"
    #include <stdio.h>
    #include <time.h>
    #include <unistd.h>
    #include "hstore.h"
    extern char **environ;
    static int constructed;
    __attribute__((constructor)) static void construct(void) { constructed = time(NULL) > 0; }
    int main(void) { return puts("started") < 0; }
    HSTORE_EXPORT("change") void change(void) {
      char text[200], noise[16];
      printf("discarded\n");
      hstore_write_result(text, sprintf(text,
          "constructed=%d time=%lld file=%d variables=%d stdin=%d random=%d", constructed,
          (long long)time(NULL), fopen("/etc/passwd", "r") != NULL, environ && *environ, getchar(),
          getentropy(noise, sizeof noise)));
    }
    HSTORE_EXPORT("query") void query(void) { fputs("out of ideas\n", stderr); abort(); }
"#;

fn has_toolchain() -> bool {
    let programs = probe("clang --version").and(probe("wasm-ld --version"));
    let is_present = programs.is_ok() && Path::new("/usr/lib/wasm32-wasi/libc.a").is_file();
    if !is_present {
        tools::skip("C change functions", "clang, lld or wasi-libc is missing");
    }
    is_present
}

/// Compiles a C file as a `reactor` or a `command`. Returns `None` if the toolchain is missing.
fn build(source: &Path, model: &str) -> Option<Module> {
    if !has_toolchain() {
        return None;
    }
    let dir = tempfile::tempdir().unwrap();
    let output = dir.path().join("function.wasm");
    let built = Command::new("clang")
        .args(["--target=wasm32-wasi", &format!("-mexec-model={model}")])
        .args(["-O2", "-s", "-Wall", "-Werror", "-I"])
        .arg(shell::root().join("examples/functions"))
        .arg("-o")
        .args([&output, source])
        .output()
        .unwrap();
    assert!(built.status.success(), "{built:?}");
    Some(Module::compile(&std::fs::read(output).unwrap()).unwrap())
}

fn at(ms: u64) -> Context {
    Context {
        now: Duration::from_millis(1_700_000_000_000 + ms),
        seed: 1,
        result_bytes_max: 1 << 20,
    }
}

/// A key that one function changes.
struct Key {
    module: Module,
    value: Option<Vec<u8>>,
}

impl Key {
    fn new(example: &str) -> Option<Key> {
        let source = shell::root().join("examples/functions").join(example);
        let module = build(&source, "reactor")?;
        let value = None;
        Some(Key { module, value })
    }

    /// Applies the function and returns the response of its query, or the rejection.
    fn change(&mut self, ms: u64, argument: impl AsRef<[u8]>) -> Result<String, String> {
        let module = &self.module;
        let old = self.value.as_deref();
        let new = module.change(old, argument.as_ref(), &at(ms));
        let new = new.map_err(|failure| {
            assert_eq!(failure.reason(), "rejected", "{failure}");
            failure.to_string()
        })?;
        self.value = new.map(Vec::from);
        let response = module.query(self.value.as_deref(), b"", &at(ms)).unwrap();
        Ok(String::from_utf8(response.into()).unwrap())
    }

    #[track_caller]
    fn assert_rejects(&mut self, ms: u64, argument: &str, message: &str) {
        let rejection = self.change(ms, argument).unwrap_err();
        assert!(rejection.contains(message), "{rejection}");
    }
}

#[test]
fn rate_limiter_allows_a_burst_and_then_the_rate() {
    let Some(mut key) = Key::new("rate_limit.c") else {
        return;
    };
    for left in ["2", "1", "0"] {
        assert_eq!(key.change(5_000, "3/6").unwrap(), left);
    }
    key.assert_rejects(5_500, "3/6", "rate limit exceeded; retry in 1500 ms");
    // A clock that goes back earns nothing.
    key.assert_rejects(0, "3/6", "retry in 7000 ms");
    // The second that is left over counts towards the next token.
    assert_eq!(key.change(8_000, "3/6").unwrap(), "0");
    key.assert_rejects(8_999, "3/6", "retry in 1 ms");
    assert_eq!(key.change(9_000, "3/6").unwrap(), "0");
    assert_eq!(key.change(1_000_000, "3/6").unwrap(), "2");
    let stored = br#"{"tokens":2,"refilled_us":1700001000000000}"#;
    assert_eq!(key.value.as_deref(), Some(&stored[..]));
    assert_eq!(key.change(90_000_000, "1000000/86400").unwrap(), "999999");

    for argument in ["", "3", "0/1", "1/0", "3/6s", "1000001/1", "1/86401"] {
        key.assert_rejects(0, argument, "LIMIT/SECONDS");
    }
    for value in ["", "7", r#"{"tokens":-1,"refilled_us":0}"#] {
        key.value = Some(value.into());
        key.assert_rejects(0, "3/6", "does not hold a rate limiter");
    }
}

#[test]
fn versioned_set_writes_only_over_the_expected_version() {
    let Some(mut key) = Key::new("versioned_set.c") else {
        return;
    };
    key.assert_rejects(0, "1:early", "expected version 1, found 0");
    assert_eq!(key.change(0, "0:first").unwrap(), "1");
    key.assert_rejects(0, "0:late", "expected version 0, found 1");
    let data = b"\0:\xff".repeat(300_000);
    assert_eq!(key.change(0, [b"1:", &data[..]].concat()).unwrap(), "2");
    assert!(key.value == Some([b"2:", &data[..]].concat()));

    for argument in ["", "2", ":a", "-2:a", "1234567890123456789:a"] {
        key.assert_rejects(0, argument, "EXPECTED_VERSION:DATA");
    }
    key.value = Some("text".into());
    key.assert_rejects(0, "0:a", "does not hold VERSION:DATA");
}

#[test]
fn wasi_programs_run_without_files_or_environment() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("probe.c");
    std::fs::write(&source, PROBE).unwrap();
    for model in ["reactor", "command"] {
        let Some(module) = build(&source, model) else {
            return;
        };
        assert_eq!(
            module.change(None, b"", &at(0)).unwrap().unwrap(),
            "constructed=1 time=1700000000 file=0 variables=0 stdin=-1 random=0",
            "{model}"
        );
        let failure = module.query(None, b"", &at(0)).unwrap_err();
        assert_eq!(failure.reason(), "trap");
        assert!(failure.to_string().contains("out of ideas"), "{failure}");
    }
}

#[test]
fn function_add_accepts_the_examples() {
    let world = World::new();
    let node = world.start("n1", "");
    std::os::unix::fs::symlink(
        shell::root().join("examples/functions"),
        world.path("examples"),
    )
    .unwrap();
    let add = |file: &str| node.cli(format!("--timeout 40s function add f {file}"));
    add("examples/loop.wat").ok();
    add("examples/counter.wat").ok();
    assert_eq!(node.cli("--timeout 40s change a f").ok(), "1\n");
    world.file("bad.wat", b"\xef\xbb\xbf(module\r  (fnuc))");
    add("bad.wat").failed(2, "bad.wat:2:4");
    let mut without_clang = node.cli_command("function add f examples/rate_limit.c");
    world
        .run(without_clang.env("PATH", world.path("none")))
        .failed(2, "clang --target=wasm32-wasi");
    if has_toolchain() {
        add("examples/rate_limit.c").ok();
        add("examples/versioned_set.c").ok();
        assert_eq!(node.cli("--timeout 40s change b f 0:x").ok(), "1:x\n");
        world.file("-bad.c", b"\nint a = b;");
        add("-- -bad.c").failed(2, "bad.c:2:9");
    }
}
