//! `completion`: prints a shell completion script.

use clap::CommandFactory as _;
use hstore_term::{Exit, output};

use crate::args::Cli;

/// Writes the script to stdout.
pub(super) async fn run(shell: clap_complete::Shell) -> Exit {
    let text = hstore_cli::completion::output(shell, Cli::command(), true).await;
    output::print_raw(text.as_bytes());
    Exit::Ok
}

#[cfg(test)]
mod tests {
    use hstore_runtime::dynamic_settings::RuntimeSetting;

    #[test]
    fn every_runtime_setting_is_completed() {
        let names: Vec<_> = RuntimeSetting::all().iter().map(|it| it.name()).collect();
        assert_eq!(names, hstore_cli::completion::SETTINGS);
    }
}
