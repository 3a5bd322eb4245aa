//! `export --check`: tests a private copy of the next files before they replace the live ones.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::mirror::Mirror;
use crate::args::{Export, STAGED_VARIABLE};
use crate::failure::Failure;
use crate::run::check;

/// Fails if the check rejects the staged files. `file` is the name of `--file`.
pub(super) async fn check(
    args: &Export,
    mirror: &Mirror,
    file: Option<&[u8]>,
) -> Result<(), Failure> {
    let Some(script) = args.check.as_ref().filter(|_| mirror.has_pending()) else {
        return Ok(());
    };
    let failed = |error| Failure::io("the copy for --check", error);
    let state = std::path::absolute(mirror.state_path()).map_err(failed)?;
    // A file lies beside the live one and has its extension, so that relative includes work.
    let copy = Copy::new(match file {
        Some(name) => {
            let extension = Path::new(OsStr::from_bytes(name)).extension();
            state
                .with_added_extension("new")
                .with_added_extension(extension.unwrap_or_default())
        }
        None => state.join("new"),
    });
    copy.fill(mirror, file.is_none()).map_err(failed)?;
    let env = (STAGED_VARIABLE, copy.0.as_os_str());
    let result = check::run(
        script.as_ref(),
        env,
        args.check_timeout,
        io::stderr().into(),
    )
    .await;
    result.map_err(|reason| Failure::Usage(format!("the check failed ({reason})")))
}

/// A file or a directory that is removed on drop.
struct Copy(PathBuf);

impl Copy {
    /// Removes any copy that a killed export has left at `path`.
    fn new(path: PathBuf) -> Copy {
        let copy = Copy(path);
        copy.remove();
        copy
    }

    fn fill(&self, mirror: &Mirror, is_directory: bool) -> io::Result<()> {
        let create_dir = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
        if is_directory {
            create_dir(&self.0)?;
        }
        mirror.read_next(|name, mut contents| {
            let mut path = self.0.clone();
            if is_directory {
                path.push(OsStr::from_bytes(name));
                match create_dir(path.parent().expect("a name was added")) {
                    // The file of another key is in the way, so the commit skips this one too.
                    Err(error)
                        if matches!(
                            error.kind(),
                            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory
                        ) =>
                    {
                        return Ok(());
                    }
                    result => result?,
                }
            }
            let mut file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?;
            io::copy(&mut contents, &mut file).map(drop)
        })
    }

    fn remove(&self) {
        let _may_be_absent = fs::remove_file(&self.0).or_else(|_| fs::remove_dir_all(&self.0));
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        self.remove();
    }
}
