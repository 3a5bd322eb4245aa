//! Validates and compiles a module, and calls its functions.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use hstore_core::change::{ChangeFailure, FailureKind};
use wasmi::errors::{ErrorKind, InstantiationError, LinkerError};
use wasmi::{Error, ExternType, Instance, Linker, Store, TrapCode};

use crate::call::{Call, Context, MEMORY, message};
use crate::limits::{
    self, FUEL_MAX, IMPORTS_MAX, MEMORY_BYTES_MAX, MODULE_BYTES_MAX, TABLE_ELEMENTS_MAX, TABLES_MAX,
};
use crate::{abi, wasi};

const CHANGE: &str = "change";
const QUERY: &str = "query";

/// The entry points of WASI reactors and commands. The first that exists runs before each call.
const INITIALIZERS: [&str; 2] = ["_initialize", "_start"];

/// The first bytes of the binary format.
const MAGIC: &[u8] = b"\0asm";

/// The reason why a module cannot be used as a change function.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The module exceeds [`MODULE_BYTES_MAX`].
    #[error(
        "the module has {bytes} bytes, and the limit is {MODULE_BYTES_MAX}; \
         build it with optimization and without debug information"
    )]
    TooLarge {
        /// The size of the module.
        bytes: usize,
    },
    /// The input is not in the binary format.
    #[error("the file is not a binary WebAssembly module; compile it to a .wasm file first")]
    NotWebAssembly,
    /// The module is malformed, or uses an unsupported feature.
    #[error(
        "the module is invalid or unsupported: {cause}; \
         build a 32-bit core module without SIMD, threads or exceptions"
    )]
    Invalid {
        /// The compiler's message.
        cause: String,
    },
    /// A required function is missing, or has the wrong type.
    #[error("the module must export `{name}` as a function without parameters or results")]
    Export {
        /// The name of the export.
        name: &'static str,
    },
    /// The module has imports but does not export its memory.
    #[error("the module imports functions, so it must export its memory as `{MEMORY}`")]
    MemoryNotExported,
    /// The module has too many imports.
    #[error("the module has more than {IMPORTS_MAX} imports; remove the unused ones")]
    TooManyImports,
    /// An import is unknown, or has the wrong type.
    #[error(
        "the import {name} is unknown or has the wrong type; only the functions of `{}` and `{}` \
         are available",
        abi::NAME,
        wasi::NAME
    )]
    Import {
        /// The module and the name of the import.
        name: String,
    },
    /// The module's memory, tables or data do not fit the limits.
    #[error(
        "the module cannot be instantiated: {cause}; it may use {} MiB of memory and {TABLES_MAX} \
         tables of {TABLE_ELEMENTS_MAX} elements",
        MEMORY_BYTES_MAX >> 20
    )]
    Instantiation {
        /// The interpreter's message.
        cause: String,
    },
    /// The module has too many items of one kind.
    #[error(
        "the module has {count} {items}, and the limit is {max}; \
         build it with optimization, or simplify it"
    )]
    TooMany {
        /// The kind of item.
        items: &'static str,
        /// The number in the module.
        count: u32,
        /// The limit.
        max: u32,
    },
}

/// A compiled change function. Clones share the code, and calls may run concurrently.
#[derive(Clone)]
pub struct Module(Arc<Compiled>);

struct Compiled {
    code: wasmi::Module,
    linker: Linker<Call>,
    initializer: Option<&'static str>,
    has_query: bool,
}

impl Module {
    /// Validates and compiles a module in the binary format, without running any of its code.
    pub fn compile(bytes: &[u8]) -> Result<Module, LoadError> {
        if bytes.len() > MODULE_BYTES_MAX {
            return Err(LoadError::TooLarge { bytes: bytes.len() });
        }
        if !bytes.starts_with(MAGIC) {
            return Err(LoadError::NotWebAssembly);
        }
        let excess = limits::find_excess(bytes).map_err(|error| LoadError::Invalid {
            cause: describe(&error),
        })?;
        if let Some(error) = excess {
            return Err(error);
        }
        let code = wasmi::Module::new(&limits::engine(), bytes);
        let code = code.map_err(|error| LoadError::Invalid {
            cause: describe(&error),
        })?;
        if !exports(&code, CHANGE)? {
            return Err(LoadError::Export { name: CHANGE });
        }
        let mut initializer = None;
        for name in INITIALIZERS {
            initializer = initializer.or(exports(&code, name)?.then_some(name));
        }
        let module = Module(Arc::new(Compiled {
            linker: link(&code)?,
            initializer,
            has_query: exports(&code, QUERY)?,
            code,
        }));
        module.check_instantiation()?;
        Ok(module)
    }

    /// Returns whether the module exports `query`.
    pub fn has_query(&self) -> bool {
        self.0.has_query
    }

    /// Calls `change` with a key's current value. Returns the new value, or `None` if the function
    /// leaves the key as it is.
    pub fn change(
        &self,
        old: Option<&[u8]>,
        argument: &[u8],
        context: &Context,
    ) -> Result<Option<Bytes>, ChangeFailure> {
        self.call(CHANGE, Call::new(old, argument, context))
    }

    /// Calls `query` with a key's new value. The response is empty if the function sets none.
    pub fn query(
        &self,
        value: Option<&[u8]>,
        argument: &[u8],
        context: &Context,
    ) -> Result<Bytes, ChangeFailure> {
        if !self.has_query() {
            let text = "the function does not export `query`; use another kind of query";
            return Err(ChangeFailure::new(FailureKind::InvalidQuery, text));
        }
        let result = self.call(QUERY, Call::new(value, argument, context))?;
        Ok(result.unwrap_or_default())
    }

    fn call(&self, name: &str, call: Call) -> Result<Option<Bytes>, ChangeFailure> {
        let mut store = self.store(call, FUEL_MAX);
        let outcome = self.instantiate(&mut store).and_then(|instance| {
            if let Some(initializer) = self.0.initializer {
                run(&mut store, instance, initializer)?;
            }
            store.data_mut().result = None;
            run(&mut store, instance, name)
        });
        match outcome {
            Ok(()) => Ok(store.into_data().result),
            Err(error) => Err(store.data_mut().failure(&error)),
        }
    }

    fn store(&self, call: Call, fuel: u64) -> Store<Call> {
        let mut store = Store::new(self.0.code.engine(), call);
        store.limiter(|call| &mut call.limits);
        store.set_fuel(fuel).expect("the engine meters fuel");
        store
    }

    fn instantiate(&self, store: &mut Store<Call>) -> Result<Instance, Error> {
        self.0.linker.instantiate_and_start(store, &self.0.code)
    }

    /// Finds the errors that every call would have. Without fuel, a start function cannot run.
    fn check_instantiation(&self) -> Result<(), LoadError> {
        let mut store = self.store(Call::new(None, &[], &Context::default()), 0);
        let Err(error) = self.instantiate(&mut store) else {
            return Ok(());
        };
        match error.kind() {
            ErrorKind::TrapCode(TrapCode::OutOfFuel) => Ok(()),
            ErrorKind::Linker(
                LinkerError::MissingDefinition { name, .. }
                | LinkerError::InvalidTypeDefinition { name, .. },
            )
            | ErrorKind::Instantiation(InstantiationError::FuncTypeMismatch { name, .. }) => {
                Err(LoadError::Import {
                    name: describe(name),
                })
            }
            _ => Err(LoadError::Instantiation {
                cause: describe(&error),
            }),
        }
    }
}

impl fmt::Debug for Module {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Module").finish_non_exhaustive()
    }
}

/// Calls an exported function. Exiting with status 0 is the same as returning.
fn run(store: &mut Store<Call>, instance: Instance, name: &str) -> Result<(), Error> {
    let function = instance.get_typed_func::<(), ()>(&*store, name)?;
    match function.call(store, ()) {
        Err(error) if error.i32_exit_status() == Some(0) => Ok(()),
        outcome => outcome,
    }
}

/// Returns whether the module exports an entry point, and fails if it has the wrong type.
fn exports(code: &wasmi::Module, name: &'static str) -> Result<bool, LoadError> {
    match code.get_export(name) {
        None => Ok(false),
        Some(ExternType::Func(ty)) if ty.params().is_empty() && ty.results().is_empty() => Ok(true),
        Some(_) => Err(LoadError::Export { name }),
    }
}

/// Defines the host functions that a module may import.
fn link(code: &wasmi::Module) -> Result<Linker<Call>, LoadError> {
    let imports = code.imports().count();
    if imports > IMPORTS_MAX {
        return Err(LoadError::TooManyImports);
    }
    if imports > 0 && !matches!(code.get_export(MEMORY), Some(ExternType::Memory(_))) {
        return Err(LoadError::MemoryNotExported);
    }
    let mut linker = Linker::new(code.engine());
    abi::define(&mut linker).expect("each name is defined once");
    // A module may import the same function more than once.
    let mut defined = BTreeSet::new();
    for import in code.imports() {
        if let (wasi::NAME, ExternType::Func(declared)) = (import.module(), import.ty())
            && defined.insert(import.name())
        {
            wasi::define(&mut linker, import.name(), declared).expect("each name is defined once");
        }
    }
    Ok(linker)
}

/// Formats an error, which may contain names from the module.
fn describe(error: &impl fmt::Display) -> String {
    message(error.to_string().as_bytes())
}
