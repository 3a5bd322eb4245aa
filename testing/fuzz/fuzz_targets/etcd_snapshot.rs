//! Runs [`hstore_fuzz::etcd_snapshot`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: hstore_fuzz::etcd_snapshot::Input| {
    hstore_fuzz::etcd_snapshot::run(&input);
});
