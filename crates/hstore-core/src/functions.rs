//! The registry of user functions. The state machine stores the modules but never runs them.
//!
//! The limits are low because the modules are part of the state that every flush writes.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use crate::outcome::Refusal;

/// The maximum number of functions.
pub const FUNCTIONS_MAX: usize = 64;

/// The maximum length of a function's name.
pub const FUNCTION_NAME_BYTES_MAX: usize = 64;

/// The maximum size of one module.
pub const MODULE_BYTES_MAX: usize = 1024 * 1024;

/// The maximum total size of all modules.
pub const MODULES_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The registered functions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Functions {
    pub(crate) by_name: BTreeMap<String, StoredFunction>,
    /// The highest version assigned so far.
    pub(crate) last_version: u64,
}

/// A registered function.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredFunction {
    /// Identifies this registration. Versions start at 1 and are never reused, even across names.
    pub version: u64,
    /// The WebAssembly module.
    pub module: Bytes,
}

/// A request to add, replace or remove a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetFunction {
    /// The name of the function.
    pub name: String,
    /// The WebAssembly module, or `None` to remove the function.
    pub module: Option<Bytes>,
}

/// Returns whether `name` consists of 1 to 64 ASCII letters, digits, `_`, `-` or `.`.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    (1..=FUNCTION_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

impl Functions {
    /// Returns a function by name.
    pub fn get(&self, name: &str) -> Option<&StoredFunction> {
        self.by_name.get(name)
    }

    /// Returns the functions, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &StoredFunction)> {
        let functions = self.by_name.iter();
        functions.map(|(name, function)| (name.as_str(), function))
    }

    /// Returns the version of the added or removed function, or 0 if there was none to remove.
    pub(crate) fn set(&mut self, request: SetFunction) -> Result<u64, Refusal> {
        let Some(module) = request.module else {
            let removed = self.by_name.remove(&request.name);
            return Ok(removed.map_or(0, |function| function.version));
        };
        let version = self.last_version.saturating_add(1);
        self.insert(request.name, version, &module)?;
        self.last_version = version;
        Ok(version)
    }

    /// Stores a copy of `module`, because a slice would keep a whole entry or state in memory.
    pub(crate) fn insert(
        &mut self,
        name: String,
        version: u64,
        module: &[u8],
    ) -> Result<(), Refusal> {
        if !is_valid_name(&name) || module.len() > MODULE_BYTES_MAX {
            return Err(Refusal::Malformed);
        }
        let others = || self.iter().filter(|(other, _)| *other != name);
        let bytes: usize = others().map(|(_, function)| function.module.len()).sum();
        if others().count() >= FUNCTIONS_MAX || bytes + module.len() > MODULES_BYTES_MAX {
            return Err(Refusal::FunctionsFull);
        }
        let module = Bytes::copy_from_slice(module);
        self.by_name
            .insert(name, StoredFunction { version, module });
        Ok(())
    }
}

impl fmt::Debug for StoredFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredFunction")
            .field("version", &self.version)
            .field("module_bytes", &self.module.len())
            .finish()
    }
}
