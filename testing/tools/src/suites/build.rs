//! Compiles the suites from the sources that `.ci/install-tools suites` extracts.
//!
//! The sources are never modified: Go reads the changes from an overlay.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use hstore_harness::{shell, tools};
use serde::Deserialize;

use super::{Dirs, Suite};

/// The tests mostly wait, so optimizing them would cost more than it saves.
const GO_FLAGS: [&str; 2] = ["-trimpath", "-gcflags=all=-N -l -dwarf=false"];

/// Maps a source file to its replacement, or to an empty path to hide it.
type Overlay = BTreeMap<PathBuf, PathBuf>;

/// The contents of `edits.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edits {
    edit: Vec<Edit>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    dir: PathBuf,
    files: Vec<String>,
    from: String,
    to: String,
}

/// Builds the test program of each suite, and checks this repository's Go code.
pub(super) fn build(dirs: &Dirs, versions: &str) -> Result<()> {
    check_etcd_version(versions)?;
    let own = dirs.config.join("embed");
    let mut gofmt = Command::new(dirs.sources.join("bin/gofmt"));
    let diff = shell::read(gofmt.arg("-d").arg(&own))?;
    ensure!(diff.is_empty(), "gofmt requires these changes:\n{diff}");
    for suite in Suite::ALL {
        compile(dirs, suite).with_context(|| {
            format!(
                "cannot build the {} suite from {versions}. If Debian's packages have changed, \
                 adapt testing/interop/suites or the unused packages in .ci/install-tools",
                suite.name()
            )
        })?;
    }
    shell::run(go(dirs, "vet").current_dir(own))
}

/// Builds a module that uses etcd's client, with the packages and the cache of the suites.
pub(crate) fn build_go_program(module: &Path, name: &str) -> Result<PathBuf> {
    let dirs = Dirs::create()?;
    // Without modules, Go resolves an import path with a major version only within GOPATH.
    let own = dirs.work.join("gopath");
    let program = dirs.work.join(name);
    let link = own.join("src").join(name);
    fs::create_dir_all(own.join("src"))?;
    let _absent = fs::remove_file(&link);
    std::os::unix::fs::symlink(module, link)?;
    let path = std::env::join_paths([own, dirs.sources.join("usr/share/gocode")])?;
    let mut command = go(&dirs, "build");
    command.env("GOPATH", path).args(["-ldflags=-s -w", "-o"]);
    shell::run(command.arg(&program).arg(name))?;
    Ok(program)
}

/// The tests expect the output of the `etcdctl` of their own release.
fn check_etcd_version(versions: &str) -> Result<()> {
    let output = shell::read(Command::new(tools::find("etcd", "etcdctl")?).arg("version"))?;
    let etcdctl = output.split_whitespace().nth(2).unwrap_or_default();
    let mut words = versions.split([' ', ':', '+', '-']);
    ensure!(
        words.any(|word| word == etcdctl),
        "etcdctl {etcdctl} does not match {versions}; delete target/tools/etcd and \
         target/tools/suites, and run `.ci/install-tools suites`"
    );
    ensure!(
        etcdctl.starts_with("3.5."),
        "Debian now has etcd {etcdctl}, but testing/interop/suites describes the tests of 3.5; \
         port its edits and expected failures"
    );
    Ok(())
}

fn compile(dirs: &Dirs, suite: Suite) -> Result<()> {
    let src = dirs.sources.join("usr/share/gocode/src");
    let mut overlay = apply_edits(dirs, &src)?;
    let package = match suite {
        Suite::Etcd => "go.etcd.io/etcd/tests/e2e",
        Suite::Kubernetes => {
            let embed = src.join("go.etcd.io/etcd/server/embed");
            hide_package(&mut overlay, &embed)?;
            overlay.insert(embed.join("embed.go"), dirs.config.join("embed/embed.go"));
            // The tests use one file of this package. The others import all of Kubernetes' API.
            let flow_control = src.join("k8s.io/apiserver/pkg/util/flowcontrol");
            hide_package(&mut overlay, &flow_control)?;
            overlay.remove(&flow_control.join("apf_context.go"));
            "k8s.io/apiserver/pkg/storage/etcd3"
        }
    };
    let path = dirs.work.join("overlay.json");
    fs::write(&path, serde_json::json!({ "Replace": overlay }).to_string())?;
    let mut command = go(dirs, "test");
    command.args(["-c", "-vet=off", "-ldflags=-s -w"]);
    command.arg("-overlay").arg(path);
    command.arg("-o").arg(dirs.program(suite));
    shell::run(command.current_dir(src.join(package)))
}

fn apply_edits(dirs: &Dirs, src: &Path) -> Result<Overlay> {
    let edits: Edits = dirs.read_config("edits.toml")?;
    let mut overlay = Overlay::new();
    for edit in edits.edit {
        let copies = dirs.work.join("edited").join(&edit.dir);
        fs::create_dir_all(&copies)?;
        for file in &edit.files {
            let original = src.join(&edit.dir).join(file);
            let text = fs::read_to_string(overlay.get(&original).unwrap_or(&original))
                .with_context(|| format!("cannot read {}", original.display()))?;
            ensure!(
                text.contains(&edit.from),
                "edits.toml replaces `{}`, which {} does not contain",
                edit.from,
                original.display()
            );
            fs::write(copies.join(file), text.replace(&edit.from, &edit.to))?;
            overlay.insert(original, copies.join(file));
        }
    }
    Ok(overlay)
}

fn hide_package(overlay: &mut Overlay, dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "go") {
            overlay.insert(path, PathBuf::new());
        }
    }
    Ok(())
}

/// Returns a Go command that uses neither the network nor the user's settings.
fn go(dirs: &Dirs, subcommand: &str) -> Command {
    let mut command = Command::new(dirs.sources.join("bin/go"));
    command.arg(subcommand).args(GO_FLAGS).env_clear();
    command.env("GOPATH", dirs.sources.join("usr/share/gocode"));
    command.env("GOCACHE", dirs.work.join("cache"));
    command.envs([
        ("GO111MODULE", "off"),
        ("GOTOOLCHAIN", "local"),
        ("CGO_ENABLED", "0"),
        // The compiler spends less time collecting garbage.
        ("GOGC", "400"),
    ]);
    command
}
