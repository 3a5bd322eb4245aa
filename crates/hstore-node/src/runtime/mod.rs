//! Task supervision, seeded randomness and the shutdown signal.

mod seeded;
mod shutdown;
mod tasks;

pub(crate) use seeded::Runtime;
pub(crate) use shutdown::{Shutdown, io_error};
pub(crate) use tasks::{SPLIT_MIX_STEP, Tasks, hash_name, split_mix};
