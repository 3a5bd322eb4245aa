//! Enforces `user-request-rate` and `user-watches` on this node.
//!
//! Invariants:
//! - The root role has no limit, and neither has anyone while authentication is disabled.
//! - A refused request does not count against the rate.
//! - The buckets of deleted users are pruned, and only users with open watches have a count.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hstore_core::auth::Principal;
use hstore_core::capacity::{self, Usage};
use hstore_core::error::ErrorCode;
use hstore_core::settings::{Settings, SettingsVersion};
use hstore_core::user_limit::UserLimit;
use hstore_node::Node;
use hstore_proto::status;
use hstore_runtime::dynamic_settings::options::{USER_REQUEST_RATE, USER_WATCHES};
use hstore_runtime::telemetry::metrics::Counter;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use super::locked;

pub(crate) static LEASES_REFUSED: Counter = Counter::new();
pub(crate) static REQUESTS_REFUSED: Counter = Counter::new();
pub(crate) static WATCHES_REFUSED: Counter = Counter::new();

/// An idle user may send the requests of this much time at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum OverLimit {
    #[error("the user exceeds the setting user-request-rate of {0} per second on this node")]
    Rate(u32),
    #[error(
        "the user has reached the setting user-watches of {0} on this node; cancel unused watches"
    )]
    Watches(u32),
}

impl From<OverLimit> for Status {
    fn from(error: OverLimit) -> Status {
        status::failure(ErrorCode::Overloaded, error)
    }
}

/// A token bucket.
#[derive(Debug)]
struct Bucket {
    /// The version of the setting that `rate` comes from.
    version: SettingsVersion,
    rate: Option<u32>,
    full_at: Instant,
}

#[derive(Debug)]
pub(super) struct Limiter {
    node: Node,
    settings: watch::Receiver<Arc<Settings>>,
    buckets: Mutex<BTreeMap<Arc<str>, Bucket>>,
    /// Counted even without a limit, so that a new limit includes the open watches.
    watches: Mutex<BTreeMap<Arc<str>, u32>>,
}

impl Limiter {
    pub(super) fn new(node: Node) -> Limiter {
        Limiter {
            settings: node.subscribe_settings(),
            node,
            buckets: Mutex::default(),
            watches: Mutex::default(),
        }
    }

    /// Counts a request that can wait for `delay_max`. Returns how long it must wait.
    pub(super) fn admit(
        &self,
        principal: &Principal,
        now: Instant,
        delay_max: Duration,
    ) -> Result<Duration, OverLimit> {
        let Principal::User(user) = principal else {
            return Ok(Duration::ZERO);
        };
        let Some(version) = self
            .settings
            .borrow()
            .options()
            .version(USER_REQUEST_RATE.name)
        else {
            return Ok(Duration::ZERO);
        };
        let auth = self.node.auth();
        if auth.is_unlimited(principal) {
            return Ok(Duration::ZERO);
        }
        let mut buckets = locked(&self.buckets);
        if buckets
            .get(&user.name)
            .is_none_or(|bucket| bucket.version < version)
        {
            if buckets.len().is_power_of_two() {
                buckets
                    .retain(|name, bucket| bucket.version >= version && auth.user(name).is_some());
            }
            let rate = self.limit(USER_REQUEST_RATE.name, &user.name);
            buckets.insert(
                Arc::clone(&user.name),
                Bucket {
                    version,
                    rate,
                    full_at: now,
                },
            );
        }
        let Some(Bucket {
            rate: Some(rate),
            full_at,
            ..
        }) = buckets.get_mut(&user.name)
        else {
            return Ok(Duration::ZERO);
        };
        let next = now.max(*full_at) + Duration::from_secs(1) / *rate;
        let delay = next.saturating_duration_since(now + BURST);
        if delay > delay_max {
            REQUESTS_REFUSED.add_one();
            return Err(OverLimit::Rate(*rate));
        }
        *full_at = next;
        Ok(delay)
    }

    pub(super) fn open_watch(&self, principal: &Principal) -> Result<(), OverLimit> {
        let Principal::User(user) = principal else {
            return Ok(());
        };
        let limit = self.limit(USER_WATCHES.name, &user.name);
        let limit = limit.filter(|_| !self.node.auth().is_unlimited(principal));
        let mut watches = locked(&self.watches);
        let open = watches.entry(Arc::clone(&user.name)).or_default();
        if let Some(limit) = limit.filter(|limit| *open >= *limit) {
            WATCHES_REFUSED.add_one();
            return Err(OverLimit::Watches(limit));
        }
        *open += 1;
        Ok(())
    }

    pub(super) fn close_watch(&self, user: &str) {
        let mut watches = locked(&self.watches);
        if let Some((user, open @ 2..)) = watches.remove_entry(user) {
            watches.insert(user, open - 1);
        }
    }

    fn limit(&self, option: &str, user: &str) -> Option<u32> {
        UserLimit::parse(self.node.options().get(option)?)?.of(user)
    }

    pub(super) fn usage(&self) -> Usage {
        let open = |user: &str| locked(&self.watches).get(user).copied().unwrap_or(0);
        let options = self.node.options();
        let auth = self.node.auth();
        capacity::USER_WATCHES.fullest_user(options.get(USER_WATCHES.name), &auth, &open)
    }
}
