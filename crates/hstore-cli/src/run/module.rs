//! Turns the file of `function add` into a WebAssembly module. The cluster accepts only binaries.

use std::path::Path;
use std::process::Stdio;

use bytes::Bytes;
use hstore_client::ErrorCode;
use hstore_term::arguments::child_command;
use hstore_term::decode::to_utf8;
use tokio::process::Command;

use super::import::extension;
use crate::failure::Failure;
use crate::input::Input;
use crate::text::excerpt;

const CLANG_FLAGS: &str = "--target=wasm32-wasi -mexec-model=reactor -O2 -s";
/// The text format is parsed in memory.
const TEXT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of characters of a compiler's output in an error.
const DIAGNOSTICS_LEN_MAX: usize = 4000;

pub(super) async fn read(input: Input, file: &Path) -> Result<Bytes, Failure> {
    let bytes = input.value(None, Some(&file.to_owned())).await?;
    match &*extension(file) {
        _ if bytes.starts_with(b"\0asm") => Ok(bytes),
        "c" => compile(input, file).await,
        "wat" => assemble(file, &bytes),
        _ if wat::Detect::from_bytes(&bytes).is_wasm() => assemble(file, &bytes),
        _ => Err(Failure::Usage(format!(
            "{} is not WebAssembly; pass a .wasm, .wat or .c file, and compile other languages to \
             .wasm first",
            file.display()
        ))),
    }
}

fn assemble(file: &Path, bytes: &[u8]) -> Result<Bytes, Failure> {
    let name = file.display();
    if bytes.len() > TEXT_BYTES_MAX {
        return Err(Failure::Usage(format!(
            "{name} exceeds the 4 MiB limit; convert it with wat2wasm"
        )));
    }
    let text = to_utf8(bytes).map_err(|error| Failure::Usage(format!("{name}, {error}")))?;
    // The parser counts only LF in its positions.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let module = wat::Parser::new().parse_str(Some(file), text);
    module
        .map(Bytes::from)
        .map_err(|error| Failure::Usage(format!("invalid WebAssembly text: {error}")))
}

async fn compile(input: Input, file: &Path) -> Result<Bytes, Failure> {
    let directory =
        tempfile::tempdir().map_err(|error| Failure::io("temporary directory", error))?;
    // clang must not take the file's name for an option.
    let source = Path::new(".").join(file);
    let module = directory.path().join("function.wasm");
    let mut clang = Command::from(child_command("clang"));
    clang
        .args(CLANG_FLAGS.split(' '))
        .arg("-o")
        .args([&module, &source]);
    let diagnostics = match clang.stdin(Stdio::null()).kill_on_drop(true).output().await {
        Ok(output) if output.status.success() => return input.value(None, Some(&module)).await,
        Ok(output) => excerpt(
            String::from_utf8_lossy(&output.stderr).trim_end(),
            DIAGNOSTICS_LEN_MAX,
        ),
        Err(error) => Failure::io("clang", error).to_string(),
    };
    let name = file.display();
    let message = format!(
        "cannot compile {name}:\n{diagnostics}\n  hint: the command is `clang {CLANG_FLAGS} -o \
         function.wasm {name}`. It needs hstore.h beside the file and, on Debian, the packages \
         clang, lld, wasi-libc and libclang-rt-dev-wasm32"
    );
    Err(Failure::with_code(ErrorCode::InvalidArgument, message))
}
