//! Shifts the wall clock of a single process through a preloaded library.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::shell;

/// Compiles the library in `dir` and returns its path. `clock.c` describes its use.
pub fn compile_shim(dir: &Path) -> Result<PathBuf> {
    compile_library(dir, "clock", include_str!("clock.c"))
}

/// Compiles C source to a shared library in `dir`, and returns its path.
pub fn compile_library(dir: &Path, name: &str, source: &str) -> Result<PathBuf> {
    std::fs::write(dir.join(format!("{name}.c")), source)?;
    let arguments = format!("-O2 -shared -fPIC -o {name}.so {name}.c -ldl");
    shell::read(
        Command::new("cc")
            .current_dir(dir)
            .args(arguments.split(' ')),
    )?;
    Ok(dir.join(format!("{name}.so")))
}
