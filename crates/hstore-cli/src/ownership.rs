//! The owner, the group, the ACL and the label of an exported file.
//!
//! Invariant: a replacement has the owner and the group of the file that it replaces, unless the user
//! names others, or is told that this was not permitted.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::str::FromStr;

use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr, lgetxattr};
use rustix::io::Errno;

use crate::platform::ACCESS_ATTRIBUTES;

/// The limit of Linux.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;
const SETGID: u32 = 0o2000;
/// In a directory with these bits, such as `/tmp`, anyone could have created the file.
const PUBLIC: u32 = 0o1002;

/// The value of `--owner`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Owner {
    user: Option<u32>,
    group: Option<u32>,
}

impl FromStr for Owner {
    type Err = String;

    fn from_str(text: &str) -> Result<Owner, String> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let owner = Owner {
            user: look_up("/etc/passwd", user)?,
            group: look_up("/etc/group", group)?,
        };
        (owner != Owner::default())
            .then_some(owner)
            .ok_or_else(|| "use USER, USER:GROUP or :GROUP".to_owned())
    }
}

/// Reads the file itself, because a static program cannot load the system's other sources of names.
fn look_up(path: &str, name: &str) -> Result<Option<u32>, String> {
    if name.is_empty() {
        return Ok(None);
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    let id_of = |line: &str| {
        line.strip_prefix(name)?
            .strip_prefix(':')?
            .split(':')
            .nth(1)?
            .parse()
            .ok()
    };
    let id = text.lines().find_map(id_of).or(name.parse().ok());
    let id = id.filter(|id| *id != u32::MAX);
    id.map(Some)
        .ok_or_else(|| format!("{name} is not in {path}; use its numeric ID"))
}

impl Owner {
    /// Names the user who owns `file`, if this process is root's.
    pub(crate) fn for_root(file: &Metadata) -> Owner {
        let user = rustix::process::geteuid().is_root().then(|| file.uid());
        Owner { user, group: None }
    }

    /// Keeps only the user, and only if that owns `directory`.
    pub(crate) fn user_if_owner_of(self, directory: &Metadata) -> Owner {
        let user = self.user.filter(|id| *id == directory.uid());
        Owner { user, group: None }
    }

    /// Takes what is not named from `other`.
    pub(crate) fn or(self, other: Owner) -> Owner {
        Owner {
            user: self.user.or(other.user),
            group: self.group.or(other.group),
        }
    }

    pub(crate) fn matches(self, file: &Metadata) -> bool {
        self.user.is_none_or(|id| id == file.uid()) && self.group.is_none_or(|id| id == file.gid())
    }

    /// Gives a new file or directory the named owner and group.
    pub(crate) fn assign(self, file: &File) -> io::Result<()> {
        if self.matches(&file.metadata()?) {
            return Ok(());
        }
        fchown(file, self.user, self.group).map_err(|error| {
            io::Error::new(
                error.kind(),
                "cannot apply --owner; run as root, or name only a group of your own",
            )
        })
    }

    /// Like [`Owner::assign`]. What is not named comes from the `replaced` file, or else from the
    /// `directory` that the file will be in. Returns whether that was permitted. Fails if `mode`
    /// would then open the file to another group.
    pub(crate) fn inherit(
        self,
        file: &File,
        mode: u32,
        replaced: Option<&Metadata>,
        directory: &Metadata,
    ) -> io::Result<bool> {
        self.assign(file)?;
        let replaced = replaced.filter(|it| it.is_file() && directory.mode() & PUBLIC != PUBLIC);
        let group = match replaced {
            Some(replaced) => replaced.gid(),
            None if directory.mode() & SETGID != 0 => directory.gid(),
            None => rustix::process::getegid().as_raw(),
        };
        let user = replaced.map(Metadata::uid).filter(|_| self.user.is_none());
        let group = self.group.is_none().then_some(group);
        let mut is_permitted = true;
        for part in [Owner { user: None, group }, Owner { user, group: None }] {
            match part.assign(file) {
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::PermissionDenied | ErrorKind::InvalidInput
                    ) =>
                {
                    is_permitted = false;
                }
                result => result?,
            }
        }
        let is_for_group = mode >> 3 & !mode & 0o006 != 0;
        if is_for_group
            && replaced.is_some()
            && !(Owner { user: None, group }).matches(&file.metadata()?)
        {
            return Err(io::Error::new(
                ErrorKind::PermissionDenied,
                "the file cannot keep its group, so yours would gain access; run the export as root \
                 or as a member of that group, or pass --owner :GROUP",
            ));
        }
        Ok(is_permitted)
    }
}

/// Gives `file` the ACL and the label of the file that it replaces in `directory`. Call this before
/// setting the mode, whose group bits are the mask of an ACL.
pub(crate) fn copy_access_attributes(
    file: &File,
    replaced: &Path,
    directory: &Metadata,
) -> io::Result<()> {
    for &name in ACCESS_ATTRIBUTES {
        // Unlike an open file, a path needs no permission to read.
        let wanted = attribute(|value| lgetxattr(replaced, name, value))?;
        if attribute(|value| fgetxattr(file, name, value))? == wanted {
            continue;
        }
        let result = match wanted {
            // The file has inherited the default ACL of its directory.
            None => fremovexattr(file, name).map_err(io::Error::from),
            Some(_) if directory.mode() & PUBLIC == PUBLIC => Err(io::Error::other(
                "anyone could have created the file in this directory",
            )),
            Some(value) => fsetxattr(file, name, &value, XattrFlags::empty()).map_err(Into::into),
        };
        result.map_err(|error| {
            let message =
                format!("cannot keep {name}: {error}; remove the file, or choose another");
            io::Error::new(error.kind(), message)
        })?;
    }
    Ok(())
}

/// Returns whether a file has an ACL.
pub(crate) fn has_acl(file: &File) -> bool {
    ACCESS_ATTRIBUTES
        .first()
        .is_some_and(|&acl| fgetxattr(file, acl, &mut [0; 0][..]).is_ok())
}

fn attribute(get: impl FnOnce(&mut [u8]) -> Result<usize, Errno>) -> io::Result<Option<Vec<u8>>> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    match get(&mut value) {
        Ok(len) => Ok(Some(value[..len].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The warning if [`Owner::inherit`] was not permitted.
pub(crate) const NOT_INHERITED: &str = "a file could not keep its owner or group, so its readers may \
     have lost access; run the export as root, or as that owner";
