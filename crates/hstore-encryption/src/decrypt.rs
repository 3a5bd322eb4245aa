//! Private keys, and decryption with them.

use std::fmt::{self, Display};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use age::{DecryptError, Decryptor, x25519};
use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_term::decode::Decoder;
use zeroize::Zeroizing;

const MAGIC: &[u8] = b"age-encryption.org/";

/// Further bytes of an identity file are not read.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The library would buffer a damaged header without a limit.
const HEADER_BYTES_MAX: u64 = 64 * 1024;

/// Returns whether a file that starts with `start` is encrypted. 32 bytes are enough.
pub fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(MAGIC)
}

/// Private keys. The default has none, and reports that one is needed.
#[derive(Clone, Default)]
pub struct Identities(Vec<x25519::Identity>);

impl Identities {
    /// Reads files that `age-keygen` wrote. Each may hold several keys.
    pub fn read(paths: &[PathBuf]) -> Result<Identities, CodedError> {
        let files = paths.iter().map(|path| read_file(path));
        Ok(Identities(files.collect::<Result<Vec<_>, _>>()?.concat()))
    }

    /// Decrypts `input`, which errors call `name`. After an error, `output` may hold a part.
    ///
    /// The code `AuthFailed` means that the key is missing or wrong.
    pub fn decrypt(
        &self,
        name: &dyn Display,
        input: &mut dyn Read,
        output: &mut dyn Write,
    ) -> Result<(), CodedError> {
        if self.0.is_empty() {
            return Err(coded_error!(AuthFailed, "{name} is encrypted").hint(
                "pass --identity FILE with the private key of one of its backup-recipients",
            ));
        }
        let damaged = || coded_error!(DataCorrupt, "{name} is damaged or truncated");
        let read_error = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => damaged(),
            _ => coded_error!(FileUnusable, "cannot read {name}: {error}"),
        };
        let mut start = Vec::new();
        input
            .take(HEADER_BYTES_MAX)
            .read_to_end(&mut start)
            .map_err(read_error)?;
        Decryptor::new_buffered(&start[..]).map_err(|_invalid| damaged())?;
        let keys = self.0.iter().map(|key| key as &dyn age::Identity);
        let decryptor = Decryptor::new_buffered(BufReader::new(start.chain(input)));
        let mut reader = match decryptor.and_then(|decryptor| decryptor.decrypt(keys)) {
            Ok(reader) => reader,
            Err(DecryptError::NoMatchingKeys) => return Err(self.wrong_key(name)),
            Err(_invalid) => return Err(damaged()),
        };
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let len = reader.read(&mut buffer).map_err(read_error)?;
            if len == 0 {
                return Ok(());
            }
            let written = output.write_all(&buffer[..len]);
            written.map_err(|error| {
                CodedError::from_io(format!("the decrypted copy of {name}"), &error)
                    .hint("set TMPDIR to a directory with room for it")
            })?;
        }
    }

    fn wrong_key(&self, name: &dyn Display) -> CodedError {
        let keys = self.0.iter().map(|key| key.to_public().to_string());
        let keys = keys.collect::<Vec<_>>().join(" or ");
        coded_error!(AuthFailed, "{name} is not encrypted to {keys}").hint(
            "pass --identity with a key that was in backup-recipients when it was written; the \
             flag can be repeated",
        )
    }
}

fn read_file(path: &Path) -> Result<Vec<x25519::Identity>, CodedError> {
    if path
        .to_string_lossy()
        .to_ascii_uppercase()
        .contains("AGE-SECRET-KEY-1")
    {
        let error = coded_error!(
            InvalidArgument,
            "--identity takes a file, not the key itself"
        );
        return Err(error.hint("write the key to a file, and remove it from the shell's history"));
    }
    let unusable = |reason: &dyn Display| {
        coded_error!(
            FileUnusable,
            "cannot use {} as an identity: {reason}",
            path.display()
        )
        .hint("pass a file that age-keygen wrote, with a line that starts with AGE-SECRET-KEY-1")
    };
    let mut text = Zeroizing::new(String::new());
    File::open(path)
        .and_then(|file| {
            Decoder::new(file)
                .take(FILE_BYTES_MAX)
                .read_to_string(&mut text)
        })
        .map_err(|error| unusable(&error))?;
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let lines = (1..).zip(lines.map(str::trim));
    let keys = lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(|(number, line)| {
            line.parse()
                .map_err(|_| unusable(&format_args!("line {number} is not a private key")))
        });
    match keys.collect::<Result<Vec<_>, _>>()? {
        keys if keys.is_empty() => Err(unusable(&"it holds no key")),
        keys => Ok(keys),
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identities").finish_non_exhaustive()
    }
}
