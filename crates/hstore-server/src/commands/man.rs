//! `man`: generates man pages from the command-line definitions.

use std::path::Path;

use clap::CommandFactory as _;
use hstore_core::error::IoContext as _;
use hstore_term::{CommandError, Exit, output};

use crate::args::Cli;

/// Prints the top-level page, or writes all pages to `dir`.
pub(super) fn run(dir: Option<&Path>) -> Result<Exit, CommandError> {
    match dir {
        None => {
            let mut page = Vec::new();
            clap_mangen::Man::new(Cli::command())
                .render(&mut page)
                .io_context("the manual page")?;
            output::print_raw(&page);
        }
        Some(dir) => std::fs::create_dir_all(dir)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), dir))
            .io_context(dir.display())?,
    }
    Ok(Exit::Ok)
}
