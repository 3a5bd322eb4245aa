//! Task-independent helpers for running cargo, git and the project's binaries.
//!
//! Invariants:
//! - The error for a failed command includes the full command line.
//! - Paths are resolved from the workspace root, regardless of the current directory.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::metadata::metadata;

/// Names a directory with the server and the CLI, which tests and tools then run instead of a build
/// of their own.
pub const BUILT_VARIABLE: &str = "XTASK_BINARIES_BUILT";

/// The packages that determine the dependency features of optimized builds. None of them enables
/// tokio's `test-util`, which would slow down the server.
const OPTIMIZED_PACKAGES: [&str; 4] = [
    "hstore-server",
    "hstore-cli",
    "hstore-tools",
    "hstore-bench",
];

/// Prints the error of a task, if any, and returns its exit code.
pub fn exit_code(result: Result<()>) -> ExitCode {
    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

/// Returns the root of the workspace that xtask was built in.
pub fn root() -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"));
    path.parent()
        .expect("xtask is directly below the workspace root")
        .to_path_buf()
}

/// Returns a command for the cargo that invoked this task, or the one in `PATH`.
pub fn cargo() -> Command {
    let mut command =
        Command::new(std::env::var_os("CARGO").unwrap_or_else(|| OsStr::new("cargo").to_owned()));
    command.current_dir(root());
    // Cargo sets these variables for xtask. Passing them on would rerun the build scripts that read
    // them, and rebuild their dependents, whenever xtask and manual builds alternate.
    for (name, _value) in std::env::vars_os() {
        let is_package_var =
            |text: &str| text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_");
        if name.to_str().is_some_and(is_package_var) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command with inherited output. A nonzero exit status is an error.
pub fn run(command: &mut Command) -> Result<()> {
    let line = command_line(command);
    let status = command
        .status()
        .with_context(|| format!("cannot start `{line}`"))?;
    if !status.success() {
        bail!("`{line}` failed: {status}");
    }
    Ok(())
}

/// Runs a command and returns its stdout. On failure, the error includes stdout and stderr.
pub fn read(command: &mut Command) -> Result<String> {
    let line = command_line(command);
    let output = command
        .output()
        .with_context(|| format!("cannot start `{line}`"))?;
    if !output.status.success() {
        bail!(
            "`{line}` failed: {}\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    String::from_utf8(output.stdout).with_context(|| format!("`{line}` printed invalid UTF-8"))
}

/// Returns whether a program starts and exits successfully.
pub fn succeeds(program: &str, arguments: &[&str]) -> bool {
    Command::new(program)
        .args(arguments)
        .current_dir(root())
        .output()
        .is_ok_and(|output| output.status.success())
}

/// Returns whether `program` is linked statically, as in the released packages.
pub fn is_static(program: &Path) -> Result<bool> {
    let section = read(Command::new("readelf").arg("--dynamic").arg(program))?;
    Ok(!section.contains("(NEEDED)"))
}

/// Builds `binaries` with `profile` and returns their directory.
///
/// Cargo derives the features of dependencies from the selected packages. The selection is
/// therefore the same for all binaries, and each dependency is compiled once per profile.
pub fn build(profile: &str, binaries: &[&str]) -> Result<PathBuf> {
    run(&mut build_command(profile, binaries))?;
    Ok(target()?.join(if profile == "dev" { "debug" } else { profile }))
}

/// Returns the command that [`build`] runs.
pub(crate) fn build_command(profile: &str, binaries: &[&str]) -> Command {
    let mut build = cargo();
    build.args(["build", "--locked", "--profile", profile]);
    build.args(binaries.iter().flat_map(|binary| ["--bin", binary]));
    if profile == "dev" {
        // Requesting any test adds the features of all dev-dependencies, as in the test suite.
        build.args(["--workspace", "--test", "xtask_usage"]);
    } else {
        build.args(optimized_packages());
    }
    build
}

/// Returns the cargo arguments that select the packages of an optimized build.
pub(crate) fn optimized_packages() -> impl Iterator<Item = &'static str> {
    OPTIMIZED_PACKAGES
        .into_iter()
        .flat_map(|name| ["--package", name])
}

/// Replaces this process by `program`, passing on its arguments followed by `extra`. The process ID
/// stays the same, so signals reach the program.
pub fn exec(program: &Path, extra: &[&str]) -> Result<()> {
    let error = Command::new(program)
        .args(std::env::args_os().skip(1))
        .args(extra)
        .exec();
    Err(error).with_context(|| format!("cannot execute {}", program.display()))
}

/// Builds the running tool, and optionally the server, with `profile` and reruns the task from that
/// build. An unoptimized load generator or checker would be the bottleneck.
pub fn rebuild_and_exec(profile: &str, with_server: bool) -> Result<()> {
    let path = std::env::current_exe()?;
    let tool = path.file_name().unwrap_or_default().to_string_lossy();
    let mut binaries = vec![&*tool];
    binaries.extend(with_server.then_some("hstore-server"));
    exec(&build(profile, &binaries)?.join(&*tool), &["--built"])
}

/// Builds the server and the command-line client, and returns their directory. [`BUILT_VARIABLE`]
/// replaces the build.
pub fn build_programs(profile: &str) -> Result<PathBuf> {
    given_programs().map_or_else(|| build(profile, &["hstore-server", "hstore-cli"]), Ok)
}

/// Returns the directory in [`BUILT_VARIABLE`].
pub fn given_programs() -> Option<PathBuf> {
    std::env::var_os(BUILT_VARIABLE).map(PathBuf::from)
}

/// Returns the given server binary, or builds this tree's.
pub fn server_or_debug_build(server: Option<&Path>) -> Result<PathBuf> {
    match server {
        Some(server) => Ok(server.to_owned()),
        None => Ok(build_programs("dev")?.join("hstore-server")),
    }
}

/// Returns the path of `program` in the directory of the current executable.
pub fn sibling_binary(program: &str) -> Result<PathBuf> {
    let path = std::env::current_exe()?;
    let dir = path
        .parent()
        .context("the executable has no parent directory")?;
    Ok(dir.join(program))
}

/// Returns cargo's target directory.
pub fn target() -> Result<PathBuf> {
    Ok(PathBuf::from(metadata()?.target_directory))
}

fn command_line(command: &Command) -> String {
    let mut line = command.get_program().to_string_lossy().into_owned();
    for argument in command.get_args() {
        line.push(' ');
        line.push_str(&argument.to_string_lossy());
    }
    line
}
