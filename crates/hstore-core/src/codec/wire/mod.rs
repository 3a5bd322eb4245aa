//! Protobuf message definitions. Field numbers must never be reused.
//!
//! These types are only used for encoding. The rest of the crate uses domain types that cannot
//! represent invalid values.

pub(crate) use auth::*;
pub(crate) use command::*;
pub(crate) use membership::*;
pub(crate) use outcome::*;
pub(crate) use range::*;
pub(crate) use settings::*;
pub(crate) use state::*;

mod auth;
mod command;
mod membership;
mod outcome;
mod range;
mod settings;
mod state;
