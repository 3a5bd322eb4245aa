//! Deprecated aliases for names that were exported by an earlier release.
#![allow(missing_docs, reason = "each deprecation note names the replacement")]

use std::path::Path;

use crate::local::Registry;

impl Registry {
    #[deprecated(note = "renamed to `for_current_user`")]
    pub fn of_this_user() -> Registry {
        Self::for_current_user()
    }

    #[deprecated(note = "renamed to `dir`")]
    pub fn folder(&self) -> &Path {
        self.dir()
    }
}
