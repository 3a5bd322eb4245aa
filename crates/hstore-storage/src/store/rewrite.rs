//! Copies the engine's contents to a new engine, which frees the space that the old one keeps for
//! reuse. sled's file never shrinks.
//!
//! Invariants:
//! - The writer lock is held throughout, so both engines have the same contents, and a crash may
//!   leave either one current.
//! - The rewrite gives way to other work: it is abandoned before `apply` would wait for a flush,
//!   and never replaces the engine under a walk.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{ActiveEngine, Store, StoreFault, open, save_marker};
use crate::engine::{Engine, WriteBatch};

/// Bytes per write batch.
const BATCH_BYTES: usize = 1024 * 1024;

impl Store {
    /// Replaces the engine with a compact copy. Returns false if it gave up because of concurrent
    /// work, or because `is_wanted` returned false. A failure to copy leaves the store usable.
    pub fn rewrite_engine(&self, is_wanted: &dyn Fn() -> bool) -> Result<bool, StoreFault> {
        self.check_healthy()?;
        let _writer = self.lock_writer();
        let result = self.replace_engine(is_wanted);
        // If `CURRENT` was not switched, the next start needs the old engine.
        self.check_healthy()?;
        open::remove_other_engines(self.setup.engines.as_ref(), self.active_engine()?.number);
        result
    }

    fn replace_engine(&self, is_wanted: &dyn Fn() -> bool) -> Result<bool, StoreFault> {
        let old = self.active_engine()?;
        let (number, engine) = self.setup.engines.create()?;
        let buffer_bytes_max = self.setup.limits.write_buffer_bytes_max / 2;
        let may_continue = || is_wanted() && self.read().write_buffer.bytes() < buffer_bytes_max;
        if !copy(old.engine.as_ref(), engine.as_ref(), &may_continue)? {
            return Ok(false);
        }
        engine.sync()?;
        save_marker(&self.setup, number, None)?;
        let mut shared = self.write();
        if shared.compaction_guards > 0 {
            return Ok(false);
        }
        shared.engine = Some(ActiveEngine { number, engine });
        drop(shared);
        let switched = self.setup.engines.switch(number).map_err(StoreFault::from);
        self.record_failure(switched).map(|()| true)
    }
}

/// Copies every pair, and returns false if `may_continue` stopped it.
fn copy(
    from: &dyn Engine,
    to: &dyn Engine,
    may_continue: &dyn Fn() -> bool,
) -> Result<bool, StoreFault> {
    let mut batch = WriteBatch::default();
    let mut result = Ok(true);
    from.scan(&[], &mut |key, value| {
        batch.put(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        if batch.bytes() >= BATCH_BYTES {
            let written = to.write(std::mem::take(&mut batch));
            result = written.map(|()| may_continue());
        }
        match result {
            Ok(true) => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        }
    })?;
    if !result? {
        return Ok(false);
    }
    to.write(batch)?;
    Ok(true)
}
