//! The `hstore-cli` binary.

use std::process::ExitCode;

fn main() -> std::io::Result<ExitCode> {
    hstore_malloc::use_builtin_name_services();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let exit = runtime.block_on(hstore_cli::main_with(std::env::args_os().collect()));
    // A thread blocked on terminal input must not delay the exit.
    runtime.shutdown_background();
    Ok(exit)
}
