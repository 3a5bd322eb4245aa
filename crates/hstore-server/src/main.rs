//! The `hstore-server` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    hstore_malloc::use_builtin_name_services();
    hstore_server::main()
}
