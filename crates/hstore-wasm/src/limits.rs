//! The resource limits of modules and calls. docs/reference/change-functions.md lists them.

pub use hstore_core::functions::MODULE_BYTES_MAX;
use wasmi::{
    CompilationMode, Config, CustomFuelCosts, Engine, OperatorCost, StoreLimits, StoreLimitsBuilder,
};
use wasmparser::{BinaryReaderError, Parser, Payload};

use crate::LoadError;

/// The maximum number of functions that a module defines.
const FUNCTIONS_MAX: u32 = 10_000;

/// The maximum number of globals, of data segments and of element segments.
const ITEMS_MAX: u32 = 1000;

/// The maximum number of a function's parameters, and of its results.
const ARITY_MAX: u32 = 32;

/// The maximum number of imports. Each is resolved again for every call, without using fuel.
pub(crate) const IMPORTS_MAX: usize = 128;

/// The fuel of one call, including initialization. Most instructions cost one unit.
pub(crate) const FUEL_MAX: u64 = 10_000_000;

/// The fuel that a host function costs, in addition to the bytes that it copies.
pub(crate) const HOST_CALL_FUEL: u64 = 100;

/// The number of bytes that bulk instructions and host functions copy for one unit of fuel.
pub(crate) const BYTES_PER_FUEL: u32 = 16;

/// The maximum size of an instance's memory.
pub(crate) const MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum number of elements in a table.
pub(crate) const TABLE_ELEMENTS_MAX: usize = 10_000;

/// The maximum number of tables.
pub(crate) const TABLES_MAX: usize = 4;

/// The maximum length of a message from a module. Longer ones are truncated.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1024;

const CALL_DEPTH_MAX: usize = 1000;
const STACK_BYTES_MAX: usize = 1024 * 1024;

/// Branches and calls take several times as long as other instructions. Without these costs, an
/// empty loop would run much longer than a useful function before its fuel is exhausted.
const BRANCH_FUEL: u8 = 4;
const CALL_FUEL: u8 = 16;

/// Finds a kind of item whose number would make compilation or instantiation too costly. wasmi's
/// own limits cannot be adjusted, and reject a module whose functions are small on average.
pub(crate) fn find_excess(module: &[u8]) -> Result<Option<LoadError>, BinaryReaderError> {
    for payload in Parser::new(0).parse_all(module) {
        let (items, count, max) = match payload? {
            Payload::FunctionSection(it) => ("functions", it.count(), FUNCTIONS_MAX),
            Payload::TableSection(it) => ("tables", it.count(), TABLES_MAX as u32),
            Payload::MemorySection(it) => ("memories", it.count(), 1),
            Payload::GlobalSection(it) => ("globals", it.count(), ITEMS_MAX),
            Payload::ElementSection(it) => ("element segments", it.count(), ITEMS_MAX),
            Payload::DataSection(it) => ("data segments", it.count(), ITEMS_MAX),
            Payload::DataCountSection { count, .. } => ("data segments", count, ITEMS_MAX),
            Payload::TypeSection(types) => {
                let mut arity = 0;
                for function in types.into_iter_err_on_gc_types() {
                    let function = function?;
                    arity = arity.max(function.params().len().max(function.results().len()));
                }
                ("parameters or results in a type", arity as u32, ARITY_MAX)
            }
            _ => continue,
        };
        if count > max {
            return Ok(Some(LoadError::TooMany { items, count, max }));
        }
    }
    Ok(None)
}

/// Creates an engine. Each module has its own, because an engine never frees compiled code.
pub(crate) fn engine() -> Engine {
    let mut config = Config::default();
    config
        .consume_fuel(true)
        .operator_cost(OperatorCost {
            br: BRANCH_FUEL,
            br_if: BRANCH_FUEL,
            br_table: BRANCH_FUEL,
            call: CALL_FUEL,
            call_indirect: CALL_FUEL,
            return_call: CALL_FUEL,
            return_call_indirect: CALL_FUEL,
            memory_grow: CALL_FUEL,
            table_grow: CALL_FUEL,
            ..OperatorCost::default()
        })
        .fuel_cost(CustomFuelCosts {
            bytes_copied_per_fuel: BYTES_PER_FUEL,
            fuel_per_bytes_translated: 0,
            fuel_per_bytes_validated: 0,
        })
        // With lazy compilation, errors would surface in calls instead of when a module is added.
        .compilation_mode(CompilationMode::Eager)
        .ignore_custom_sections(true)
        .set_max_recursion_depth(CALL_DEPTH_MAX)
        .set_max_stack_height(STACK_BYTES_MAX);
    Engine::new(&config)
}

/// Returns the limits of one instance.
pub(crate) fn store_limits() -> StoreLimits {
    StoreLimitsBuilder::new()
        .memory_size(MEMORY_BYTES_MAX)
        .table_elements(TABLE_ELEMENTS_MAX)
        .tables(TABLES_MAX)
        // Allocators turn a failed `memory.grow` into a trap that does not name its cause.
        .trap_on_grow_failure(true)
        .build()
}
