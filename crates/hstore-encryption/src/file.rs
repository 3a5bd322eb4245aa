//! Gives random access to the contents of a file that may be encrypted.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use hstore_core::coded_error;
use hstore_core::error::CodedError;
use hstore_core::error::IoContext as _;
use hstore_storage::disk::{Disk as _, File, OpenMode};
use hstore_storage::os::OsDisk;

use crate::decrypt::{Identities, is_encrypted};

/// The start of the output of `age --armor`. The library's decoder buffers lines without a limit.
const ARMOR: &[u8] = b"-----BEGIN AGE ENCRYPTED";

/// Creates a file in `dir` that has no name, so that a killed process leaves nothing behind.
pub fn unnamed_file(dir: &Path) -> Result<Arc<dyn File>, CodedError> {
    let own = tempfile::tempdir_in(dir).io_context(dir.display())?;
    let file = OsDisk::new().open(&own.path().join("snapshot"), OpenMode::CreateNew);
    file.io_context(dir.display())
}

impl Identities {
    /// Returns `file` itself if it is not encrypted, or else a decrypted copy in the temporary
    /// directory. Errors call it `name`.
    pub fn open(&self, name: &Path, file: Arc<dyn File>) -> Result<Arc<dyn File>, CodedError> {
        let mut start = [0; 32];
        // The caller reports a file that cannot be read.
        let read = file.read_at(0, &mut start);
        if start.starts_with(ARMOR) {
            let name = name.display();
            return Err(
                coded_error!(FileUnusable, "{name} was encrypted with age --armor")
                    .hint("hstore reads only age's binary format; run age --decrypt on it first"),
            );
        }
        if read.is_err() || !is_encrypted(&start) {
            return Ok(file);
        }
        let copy = unnamed_file(&std::env::temp_dir())?;
        self.decrypt(
            &name.display(),
            &mut Cursor(&*file, 0),
            &mut Cursor(&*copy, 0),
        )?;
        Ok(copy)
    }
}

/// A file and an offset.
struct Cursor<'a>(&'a dyn File, u64);

impl Read for Cursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read_at(self.1, buffer)?;
        self.1 += len as u64;
        Ok(len)
    }
}

impl Write for Cursor<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_at(self.1, bytes)?;
        self.1 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
