//! Terminal conventions shared by hstore's programs: exit codes, errors, prompts, output, tables
//! and units.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test fails by panicking"))]

pub mod arguments;
pub mod decode;
pub mod denial;
mod error;
pub mod escape;
mod exit;
pub mod output;
pub mod phrase;
pub mod progress;
pub mod prompt;
pub mod sink;
mod table;
pub mod text;
pub mod timestamp;
pub mod units;
pub mod yaml;
mod zone;

pub use hstore_net::{clock, platform};

pub use error::CommandError;
pub use exit::Exit;
pub use hstore_core::error::ErrorCode;
pub use table::Table;
