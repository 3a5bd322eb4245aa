//! The `hstore-cli` binary.

use std::process::ExitCode;

use hstore_term::arguments;

fn main() -> std::io::Result<ExitCode> {
    if let Err(error) = arguments::hide_secrets() {
        error.print(false);
        return Ok(error.exit.into());
    }
    hstore_malloc::use_builtin_name_services();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let exit = runtime.block_on(hstore_cli::main(arguments::original()));
    // A thread blocked on terminal input must not delay the exit.
    runtime.shutdown_background();
    Ok(exit)
}
