//! Lists what is linked into the programs, as a software bill of materials in `CycloneDX` 1.5.
//!
//! It follows `cargo tree`, because `cargo metadata` adds the features and crates of the tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::target::Target;
use super::{PROGRAMS, VERSION};
use crate::shell;

/// The reference of the whole package.
const ROOT: &str = "hstore";

/// The names of the components that are not crates.
pub(super) const RUST_STD: &str = "rust-std";
pub(super) const GLIBC: &str = "glibc";

/// Returns the document for the programs of `target`.
pub(super) fn document(target: Target<'_>) -> Result<Value> {
    let tree = shell::read(
        shell::cargo()
            .args(["tree", "--locked", "--edges=normal,no-proc-macro"])
            .args(["--prefix=depth", "--format= {p}|{l}|"])
            .args(["--target", &target.triple()])
            .args(PROGRAMS.map(|name| format!("--package={name}"))),
    )?;
    let mut others = vec![rust_std()?];
    if target.is_static {
        others.push(glibc(target)?);
    }
    let lock = fs::read_to_string(shell::root().join("Cargo.lock"))?;
    describe(&tree, &lock, others)
}

/// Advisories name the library as part of the product `rust`.
fn rust_std() -> Result<Value> {
    let rustc = shell::read(Command::new("rustc").arg("--version"))?;
    let version = rustc.split(' ').nth(1).context("rustc has no version")?;
    let mut component = library(RUST_STD, version, "MIT OR Apache-2.0");
    component["purl"] = format!("pkg:generic/rust@{version}").into();
    component["cpe"] = cpe("rust-lang:rust", version).into();
    Ok(component)
}

/// Describes the package with the C compiler's static library, which the linker uses.
fn glibc(target: Target<'_>) -> Result<Value> {
    let archive = shell::read(Command::new(target.tool("gcc")).arg("-print-file-name=libc.a"))?;
    let archive = fs::canonicalize(archive.trim()).context("the C compiler has no libc.a")?;
    let owner = shell::read(Command::new("dpkg-query").arg("--search").arg(archive))?;
    let (package, _path) = owner.split_once(": ").context("libc.a has no package")?;
    let format = "--showformat=${source:Package} (= ${source:Version}), ${Built-Using}";
    let sources = shell::read(Command::new("dpkg-query").args(["--show", format, package]))?;
    describe_glibc(&sources, &fs::read_to_string("/etc/os-release")?)
        .with_context(|| format!("{package} is not a distribution's build of glibc"))
}

/// `sources` lists source packages as `NAME (= VERSION)`. The CPE has the upstream version. The purl
/// has the distribution's, from which a scanner can tell which fixes were backported.
fn describe_glibc(sources: &str, os_release: &str) -> Option<Value> {
    let mut sources = sources.split(", ");
    let version = sources.find_map(|it| it.strip_prefix("glibc (= ")?.strip_suffix(')'))?;
    let field = |prefix: &str| {
        let value = os_release.lines().find_map(|it| it.strip_prefix(prefix));
        value.map(|value| value.trim_matches('"'))
    };
    let vendor = field("ID=")?;
    let release = field("VERSION_ID=").or_else(|| field("VERSION_CODENAME="))?;
    let mut component = library(GLIBC, version, "LGPL-2.1-or-later");
    let encoded = version.replace('+', "%2B");
    component["purl"] =
        format!("pkg:deb/{vendor}/glibc@{encoded}?arch=source&distro={vendor}-{release}").into();
    component["cpe"] = cpe("gnu:glibc", version.split('-').next()?).into();
    Some(component)
}

fn cpe(product: &str, version: &str) -> String {
    format!("cpe:2.3:a:{product}:{version}:*:*:*:*:*:*:*")
}

fn library(name: &str, version: &str, license: &str) -> Value {
    json!({
        "type": "library",
        "bom-ref": format!("{name}@{version}"),
        "name": name,
        "version": version,
        // Older crates separate alternatives with a slash.
        "licenses": [{"expression": license.replace(" / ", "/").replace('/', " OR ")}],
    })
}

/// Each line of `tree` is `DEPTH NAME vVERSION ...|LICENSE|`.
fn describe(tree: &str, lock: &str, mut components: Vec<Value>) -> Result<Value> {
    let reference = |it: &Value| it["bom-ref"].as_str().unwrap_or_default().to_owned();
    let mut edges: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    edges.insert(ROOT.to_owned(), components.iter().map(reference).collect());
    let mut ancestors = vec![ROOT.to_owned()];
    for line in tree.lines().filter(|line| !line.is_empty()) {
        let (depth, component) =
            parse_line(line, lock).with_context(|| format!("cargo tree printed `{line}`"))?;
        let id = reference(&component);
        ancestors.truncate(depth + 1);
        let parent = ancestors.last().cloned().unwrap_or_default();
        edges.entry(parent).or_default().insert(id.clone());
        if !edges.contains_key(&id) {
            edges.insert(id.clone(), BTreeSet::new());
            components.push(component);
        }
        ancestors.push(id);
    }
    components.sort_by_key(reference);
    let edges = edges
        .iter()
        .map(|(id, on)| json!({"ref": id, "dependsOn": on}));
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": {"type": "application", "bom-ref": ROOT, "name": ROOT, "version": VERSION},
        },
        "components": components,
        "dependencies": edges.collect::<Vec<_>>(),
    }))
}

fn parse_line(line: &str, lock: &str) -> Option<(usize, Value)> {
    let (package, license) = line.rsplit_once('|')?.0.rsplit_once('|')?;
    let mut words = package.split(' ');
    let depth = words.next()?.parse().ok()?;
    let name = words.next()?;
    let version = words.next()?.strip_prefix('v')?;
    let mut component = library(name, version, license);
    // Only the crates of a registry have a checksum, and a name there.
    let entry = lock
        .split_once(&format!("name = \"{name}\"\nversion = \"{version}\"\n"))?
        .1;
    let mut fields = entry.lines().take_while(|line| !line.is_empty());
    if let Some(checksum) = fields.find_map(|it| it.strip_prefix("checksum = ")) {
        component["purl"] = format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")).into();
        component["hashes"] = json!([{"alg": "SHA-256", "content": checksum.trim_matches('"')}]);
    }
    Some((depth, component))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifies_the_glibc_of_a_native_and_of_a_cross_compiler() {
        let os = "VERSION_ID=\"12\"\nID=debian\n";
        let native = describe_glibc("glibc (= 2.36-9+deb12u1), ", os).unwrap();
        let purl = "pkg:deb/debian/glibc@2.36-9%2Bdeb12u1?arch=source&distro=debian-12";
        assert_eq!(native["purl"], purl);
        assert_eq!(native["cpe"], "cpe:2.3:a:gnu:glibc:2.36:*:*:*:*:*:*:*");
        let cross = "cross-toolchain-base (= 66), linux (= 6.1.4-1), glibc (= 2.36-8)";
        assert_eq!(describe_glibc(cross, os).unwrap()["version"], "2.36-8");
        assert_eq!(describe_glibc("musl (= 1.2.3-1), ", os), None);
    }

    #[test]
    fn lists_each_crate_once_with_its_dependencies() {
        let tree = "0 app v1.0.0 (crates/app)|MIT|\n1 a v2.0.0|MIT/Zlib|\n2 b v3.0.0+x|ISC|\n\
                    1 b v3.0.0+x|ISC|\n\n0 a v2.0.0|MIT/Zlib| (*)\n";
        let lock = "name = \"app\"\nversion = \"1.0.0\"\n\nname = \"a\"\nversion = \"2.0.0\"\n\
                    checksum = \"aa\"\n\nname = \"b\"\nversion = \"3.0.0+x\"\nchecksum = \"bb\"\n";
        let document = describe(tree, lock, Vec::new()).unwrap();
        let [a, app, b] = &document["components"].as_array().unwrap()[..] else {
            panic!("{document}");
        };
        assert_eq!(a["licenses"][0]["expression"], "MIT OR Zlib");
        assert_eq!(a["hashes"][0]["content"], "aa");
        assert_eq!(app["purl"], Value::Null);
        assert_eq!(b["purl"], "pkg:cargo/b@3.0.0%2Bx");
        let expected = json!([
            {"ref": "a@2.0.0", "dependsOn": ["b@3.0.0+x"]},
            {"ref": "app@1.0.0", "dependsOn": ["a@2.0.0", "b@3.0.0+x"]},
            {"ref": "b@3.0.0+x", "dependsOn": []},
            {"ref": "hstore", "dependsOn": ["a@2.0.0", "app@1.0.0"]},
        ]);
        assert_eq!(document["dependencies"], expected);
        describe("0 c v1.0.0|MIT|\n", lock, Vec::new()).unwrap_err();
    }
}
