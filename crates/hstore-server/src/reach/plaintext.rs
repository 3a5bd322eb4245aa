//! The addresses for which the user has chosen plaintext, so that they may receive a password.
//!
//! Members are listed without a scheme, so they inherit that of the node that lists them.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use hstore_client::{Address, AdminClient};

use super::admin_credentials;

static EXPLICIT: Mutex<BTreeSet<Address>> = Mutex::new(BTreeSet::new());

fn explicit() -> MutexGuard<'static, BTreeSet<Address>> {
    EXPLICIT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records that the user has chosen plaintext for `host`.
pub(crate) fn choose(host: &str) {
    explicit().extend(host.parse().ok());
}

/// Extends the choice for `node` to the `members` that it has listed.
pub(super) fn inherit<'a>(node: &AdminClient, members: impl Iterator<Item = &'a String>) {
    if is_chosen(&node.host) {
        members.for_each(|member| choose(member));
    }
}

/// Returns `host` with `http://` if a password may go there in plaintext.
pub(crate) fn with_scheme(host: &str) -> String {
    if is_chosen(host) && !host.contains("://") && admin_credentials::user().is_some() {
        return format!("http://{host}");
    }
    host.to_owned()
}

fn is_chosen(host: &str) -> bool {
    host.parse()
        .is_ok_and(|address: Address| explicit().contains(&address))
}
