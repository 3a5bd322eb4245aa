//! Identifies the client that a request counts against, and limits what one client may hold.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use hstore_core::auth::Principal;
use tokio::sync::Semaphore;

use crate::runtime::hash_name;
use crate::sync::Mutex;

tokio::task_local! {
    static CURRENT: ClientId;
}

/// The unit of fair queueing: a user, or a connection without one. It affects only scheduling. The
/// default stands for the node's own tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub(crate) u64);

impl ClientId {
    /// Derives the ID from a name, such as a connection's remote address.
    pub fn new(name: &str) -> ClientId {
        ClientId(hash_name(1, name))
    }

    /// Returns the client of the enclosing [`ClientId::scope`].
    pub fn current() -> ClientId {
        CURRENT.try_with(|client| *client).unwrap_or_default()
    }

    /// Attributes the anonymous requests of `future` to this client.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    pub(crate) fn of(principal: &Principal) -> ClientId {
        match principal {
            Principal::User(user) => ClientId::new(&user.name),
            Principal::Node | Principal::Anonymous => ClientId::current(),
        }
    }
}

/// One semaphore per client, which exists while it is in use.
#[derive(Debug)]
pub(crate) struct ClientSemaphores {
    permits: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    semaphores: BTreeMap<ClientId, Weak<Semaphore>>,
    /// The length above which unused entries are removed.
    len_max: usize,
}

impl ClientSemaphores {
    pub(crate) fn new(permits: usize) -> ClientSemaphores {
        let state = Mutex::default();
        ClientSemaphores { permits, state }
    }

    pub(crate) fn get(&self, client: ClientId) -> Arc<Semaphore> {
        let mut state = self.state.lock();
        if let Some(semaphore) = state.semaphores.get(&client).and_then(Weak::upgrade) {
            return semaphore;
        }
        let semaphore = Arc::new(Semaphore::new(self.permits));
        state.semaphores.insert(client, Arc::downgrade(&semaphore));
        if state.semaphores.len() > state.len_max {
            state.semaphores.retain(|_, entry| entry.strong_count() > 0);
            state.len_max = 2 * state.semaphores.len();
        }
        semaphore
    }

    /// Returns whether the semaphore of any client but `own` is in use.
    pub(crate) fn is_used_by_another(&self, own: ClientId) -> bool {
        let state = self.state.lock();
        let mut entries = state.semaphores.iter();
        entries.any(|(client, entry)| *client != own && entry.strong_count() > 0)
    }
}

#[cfg(test)]
mod tests {
    use hstore_core::auth::Identity;
    use hstore_core::id::AuthRevision;

    use super::*;

    #[test]
    fn only_semaphores_in_use_are_kept() {
        let semaphores = ClientSemaphores::new(1);
        let acquire = |client| semaphores.get(ClientId(client)).try_acquire_owned();
        let _held = acquire(0).unwrap();
        assert!((1..1000).all(|client| acquire(client).is_ok()));
        assert!(acquire(0).is_err());
        assert!(semaphores.state.lock().semaphores.len() < 10);
    }

    #[tokio::test]
    async fn a_user_is_one_client_on_all_connections() {
        let name = "alice".into();
        let revision = AuthRevision(1);
        let alice = Principal::User(Identity { name, revision });
        let of =
            |name, principal| ClientId::new(name).scope(async move { ClientId::of(principal) });
        assert_eq!(of("a", &alice).await, of("b", &alice).await);
        assert_ne!(
            of("a", &Principal::Anonymous).await,
            of("b", &Principal::Anonymous).await
        );
    }
}
