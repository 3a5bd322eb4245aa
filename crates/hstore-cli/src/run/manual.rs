//! `completion` and `man`: generated from the clap definitions, so they are always current.

use std::fs;
use std::path::Path;

use clap_complete::Shell;

use crate::args::Cli;
use crate::failure::Failure;
use crate::report::Data;

pub(super) async fn completion(shell: Shell) -> Data {
    Data::Text(crate::completion::output(shell, Cli::grammar(), false).await)
}

pub(super) fn man(dir: Option<&Path>) -> Result<Data, Failure> {
    let Some(dir) = dir else {
        let mut page = Vec::new();
        clap_mangen::Man::new(Cli::grammar()).render(&mut page)?;
        return Ok(Data::Text(String::from_utf8_lossy(&page).into_owned()));
    };
    fs::create_dir_all(dir).map_err(|error| Failure::file(dir, error))?;
    clap_mangen::generate_to(Cli::grammar(), dir).map_err(|error| Failure::file(dir, error))?;
    Ok(Data::Text(format!(
        "Wrote man pages to {}\n",
        dir.display()
    )))
}
