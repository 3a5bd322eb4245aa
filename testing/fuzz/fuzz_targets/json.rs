//! Runs [`hstore_fuzz::json`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: hstore_fuzz::json::Input| {
    hstore_fuzz::json::run(&input);
});
