//! Runs the checks on edited copies of a small library.

use std::collections::BTreeMap;
use std::fs;

use super::compile::{Libraries, rustc};
use super::names::Api;
use super::source::Source;
use super::{exhaustive, program};
use crate::shell;

const RELEASED: &str = r#"
    pub use inner::*;
    pub use inner::Pair as Twin;
    macro_rules! codes {
        ($($(#[$doc:meta])* $name:ident = $text:literal),*) => {
            #[derive(Clone, Debug)]
            pub enum Code { $($(#[$doc])* $name,)* }
        };
    }
    mod inner {
        use std::collections::BTreeMap as Map;
        const LENGTH: usize = 4;
        codes!(Full = "full", /** Gone. */ Gone = "gone");
        pub const LIMIT: u32 = 1;
        pub type Table<T> = Map<u8, T>;
        pub struct Pair { pub left: String, pub right: [u8; LENGTH] }
        #[non_exhaustive]
        pub enum Open { Only(u8) }
        pub struct Client(u8);
        #[doc(hidden)] pub fn internal() {}
        impl Client {
            #[doc(hidden)] pub fn internal() {}
            pub const fn new() -> Self { loop {} }
            pub fn get(&self, key: &str) -> Option<&Pair> { None }
            pub async fn put(&self, key: impl Into<String>) -> u8 { 0 }
        }
        impl Iterator for Client { type Item = u8; fn next(&mut self) -> Option<Self::Item> { None } }
        pub trait Disk: Send { fn sync(&self); fn size(&self) -> u64 { 0 } }
        #[cfg(test)]
        pub fn helper() {}
    }
"#;

/// Returns the problems of the library after each `from` has been replaced with its `to`.
fn problems(edits: &[(&str, &str)]) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lib.rs");
    let read = |text: &str| {
        fs::write(&file, text).unwrap();
        let mut source = Source::default();
        source.add_crate("hstore_client", &file).unwrap();
        Api::new(source)
    };
    let released = read(RELEASED);
    let edited = edits.iter().fold(RELEASED.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{from}");
        text.replace(from, to)
    });
    let current = read(&edited);
    let library = dir.path().join("libhstore_client.rmeta");
    let mut build = rustc();
    build.arg("--crate-name=hstore_client").arg(&file);
    shell::read(build.arg("-o").arg(&library)).unwrap();

    let libraries = Libraries(BTreeMap::from([("hstore_client".to_owned(), library)]));
    let checks = program::generate(&released);
    let errors = libraries.compile(&checks, &dir.path().join("program.rs"));
    let paths = released.exports.iter().map(|export| export.path.clone());
    [
        errors.unwrap(),
        exhaustive::check(&current, &paths.collect()),
    ]
    .concat()
}

#[test]
fn compatible_changes_pass() {
    let problems = problems(&[
        ("Only(u8)", "Only(u8), Second"),
        ("fn sync(&self);", "fn sync(&self); fn trim(&self) {}"),
        (
            "pub struct Pair",
            "pub type Pair = Renamed; pub struct Renamed",
        ),
        (
            "pub const LIMIT",
            "#[non_exhaustive] pub enum New {} pub struct Closed(pub u8, u8); pub const LIMIT",
        ),
        (
            "async fn put(&self, key: impl Into<String>) -> u8 { 0 }",
            "fn put(&self, key: impl Into<String>) -> std::future::Ready<u8> { loop {} }",
        ),
    ]);
    assert_eq!(problems, [""; 0]);
}

#[test]
fn each_incompatible_change_is_reported() {
    let not_send = "{ let local = std::rc::Rc::new(0); async {}.await; *local }";
    for (from, to, item) in [
        ("pub use inner::Pair as Twin;", "", "Twin"),
        ("inner::Pair as Twin", "inner::Open as Twin", "Twin"),
        ("key: &str", "key: u64", "Client::get"),
        ("Option<&Pair>", "Option<Pair>", "Client::get"),
        ("pub fn get", "fn get", "Client::get"),
        ("const fn new", "fn new", "Client::new"),
        ("u8 { 0 }", &format!("u8 {not_send}"), "Client::put"),
        (
            "Client(u8)",
            "Client(std::cell::Cell<u8>)",
            "Client as Sync",
        ),
        ("Item = u8", "Item = u16", "Client::Item"),
        ("Full = ", "Late = \"late\", Full = ", "Code"),
        ("Clone, Debug", "Debug", "Code as Clone"),
        ("Only(u8)", "Only(u16)", "Open::Only.0"),
        ("pub left", "pub middle: u8, pub left", "Pair"),
        (
            "pub struct Pair",
            "#[non_exhaustive] pub struct Pair",
            "Pair",
        ),
        ("left: String", "left: Box<String>", "Pair.left"),
        ("usize = 4", "usize = 5", "Pair.right"),
        ("LIMIT: u32", "LIMIT: u64", "LIMIT"),
        ("Map<u8, T>", "Map<u16, T>", "Table"),
        ("fn sync(&self);", "fn sync(&self); fn trim(&self);", "Disk"),
        ("fn size(&self) -> u64 { 0 }", "", "Disk"),
        ("Disk: Send", "Disk: Send + Sync", "Disk"),
    ] {
        let problems = problems(&[(from, to)]);
        let prefix = format!("hstore_client::{item}: error");
        let is_reported = problems.iter().any(|line| line.starts_with(&prefix));
        assert!(is_reported, "{from} -> {to}: {problems:#?}");
    }
}

#[test]
fn hidden_items_may_change_and_be_exhaustive() {
    let added =
        "#[doc(hidden)] pub enum A {} #[doc(hidden)] pub mod b { pub enum B {} } pub const LIMIT";
    let edits = [("fn internal", "fn renamed"), ("pub const LIMIT", added)];
    assert_eq!(problems(&edits), [""; 0]);
}

#[test]
fn new_exhaustive_types_are_reported() {
    let added = "pub enum A {} pub struct B { pub b: u8 } pub const LIMIT";
    assert_eq!(
        problems(&[("pub const LIMIT", added)]),
        ["A", "B"].map(|name| format!("hstore_client::{name} is new; mark it `#[non_exhaustive]`"))
    );
}
