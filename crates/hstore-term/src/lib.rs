//! Terminal conventions shared by hstore's programs: exit codes, errors, prompts, output, tables
//! and units.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

pub mod arguments;
pub mod decode;
mod deprecated;
mod error;
pub mod escape;
mod exit;
pub mod output;
pub mod phrase;
pub mod progress;
pub mod prompt;
#[doc(hidden)]
pub mod sink;
mod table;
pub mod text;
#[doc(hidden)]
pub mod timestamp;
pub mod units;
#[doc(hidden)]
pub mod yaml;
mod zone;

#[doc(hidden)]
pub use hstore_net::{clock, platform};

pub use error::{CommandError, IoContext};
pub use exit::Exit;
pub use hstore_core::error::ErrorCode;
pub use table::Table;
