//! An engine source on the file system. Each engine has a directory `engine-N` and a marker file,
//! and the file `CURRENT` names the current engine. Engine and marker contents are opaque here.
//!
//! Invariants:
//! - `CURRENT` and the markers are replaced atomically: sync a temporary file, rename it, then sync
//!   the directory.
//! - Engine numbers only increase.
//! - Only the engine named by `CURRENT` is ever needed.

use std::fmt;
use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::sled::{SledEngine, sync_tree};
use super::{Engine, EngineFault, EngineNumber, EngineSource, SendVisitor, damaged, io_fault};
use crate::os::{replace_file, with_descriptor};

const CURRENT: &str = "CURRENT";
const PREFIX: &str = "engine-";
const MARKER_SUFFIX: &str = ".marker";

/// Stores sled engines in subdirectories of one root directory.
pub struct DirectorySource {
    root: PathBuf,
    boot_id: Box<dyn Fn() -> String + Send + Sync>,
}

impl fmt::Debug for DirectorySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectorySource")
            .field("root", &self.root)
            .finish_non_exhaustive()
    }
}

impl DirectorySource {
    /// Opens the source at `root`, creating the directory if needed. `boot_id` identifies the
    /// current boot of the host. It must change whenever the file system may have lost unsynced
    /// data.
    pub fn open(
        root: &Path,
        boot_id: impl Fn() -> String + Send + Sync + 'static,
    ) -> Result<DirectorySource, EngineFault> {
        fs::create_dir_all(root).map_err(|source| io_fault("create", source))?;
        Ok(DirectorySource {
            root: root.to_owned(),
            boot_id: Box::new(boot_id),
        })
    }

    fn engine_dir(&self, number: EngineNumber) -> PathBuf {
        self.root.join(number.to_string())
    }

    fn marker_path(&self, number: EngineNumber) -> PathBuf {
        self.root.join(format!("{number}{MARKER_SUFFIX}"))
    }
}

fn write_metadata(path: &Path, bytes: &[u8]) -> Result<(), EngineFault> {
    replace_file(path, bytes).map_err(|source| io_fault("write metadata for", source))
}

impl EngineSource for DirectorySource {
    /// Lists every engine that has a directory or a file in the root.
    fn list(&self) -> Result<Vec<EngineNumber>, EngineFault> {
        let mut numbers = Vec::new();
        for entry in with_descriptor(|| fs::read_dir(&self.root))
            .map_err(|source| io_fault("list", source))?
        {
            let entry = entry.map_err(|source| io_fault("list", source))?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let Some(rest) = name.strip_prefix(PREFIX) else {
                continue;
            };
            let digits = rest.split('.').next().unwrap_or(rest);
            if let Ok(number) = digits.parse() {
                numbers.push(EngineNumber(number));
            }
        }
        numbers.sort_unstable();
        numbers.dedup();
        Ok(numbers)
    }

    fn current(&self) -> Result<Option<EngineNumber>, EngineFault> {
        let text = match with_descriptor(|| fs::read(self.root.join(CURRENT))) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(io_fault("read", source)),
        };
        let number = std::str::from_utf8(&text)
            .ok()
            .and_then(|text| text.trim_end().strip_prefix(PREFIX)?.parse().ok());
        let invalid = || damaged(format!("{CURRENT} does not contain a valid engine name"));
        Ok(Some(EngineNumber(number.ok_or_else(invalid)?)))
    }

    fn marker(&self, number: EngineNumber) -> Result<Option<Bytes>, EngineFault> {
        match with_descriptor(|| fs::read(self.marker_path(number))) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(io_fault("read", source)),
        }
    }

    fn save_marker(&self, number: EngineNumber, marker: &[u8]) -> Result<(), EngineFault> {
        write_metadata(&self.marker_path(number), marker)
    }

    fn create(&self) -> Result<(EngineNumber, Arc<dyn Engine>), EngineFault> {
        let last = self.list()?.last().map_or(0, |number| number.0);
        // Do not reuse the number in `CURRENT`, even if its directory is missing.
        let current = self.current().ok().flatten().map_or(0, |number| number.0);
        let number = EngineNumber(last.max(current) + 1);
        let engine = self.open(number, &mut |_, _| ControlFlow::Continue(()))?;
        Ok((number, engine))
    }

    fn open(
        &self,
        number: EngineNumber,
        visit: &mut SendVisitor<'_>,
    ) -> Result<Arc<dyn Engine>, EngineFault> {
        Ok(Arc::new(SledEngine::open(&self.engine_dir(number), visit)?))
    }

    fn switch(&self, number: EngineNumber) -> Result<(), EngineFault> {
        write_metadata(&self.root.join(CURRENT), format!("{number}\n").as_bytes())
    }

    fn close(&self, number: EngineNumber, engine: Arc<dyn Engine>) -> Result<bool, EngineFault> {
        if Arc::strong_count(&engine) > 1 {
            return Ok(false);
        }
        engine.sync()?;
        // sled writes once more when its last handle is dropped.
        drop(engine);
        sync_tree(&self.engine_dir(number))?;
        Ok(true)
    }

    fn remove(&self, number: EngineNumber) -> Result<(), EngineFault> {
        let remove = |source| io_fault("remove", source);
        match with_descriptor(|| fs::remove_dir_all(self.engine_dir(number))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(remove(error)),
            _ => {}
        }
        for entry in with_descriptor(|| fs::read_dir(&self.root)).map_err(remove)? {
            let entry = entry.map_err(remove)?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let suffix = name.strip_prefix(&number.to_string());
            if suffix.is_some_and(|rest| rest.starts_with('.')) {
                fs::remove_file(entry.path()).map_err(remove)?;
            }
        }
        Ok(())
    }

    fn boot_id(&self) -> String {
        (self.boot_id)()
    }
}
