//! Tests the resolver with a name server whose answers the test supplies one at a time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use tokio::time::{sleep, timeout};

use super::*;

const HOST: &str = "db.test";
const DEADLINE: Duration = Duration::from_mins(1);

struct World {
    resolver: Resolver,
    replies: mpsc::Sender<Result<Record, LookupError>>,
    /// The number of lookups that have reached the name server.
    queries: Arc<AtomicUsize>,
}

impl World {
    fn new() -> World {
        let (replies, received) = mpsc::channel();
        let received = Mutex::new(received);
        let queries = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&queries);
        let resolver = Resolver::new(move |_query| {
            counter.fetch_add(1, Ordering::Relaxed);
            let reply = received.lock().unwrap().recv();
            reply.unwrap_or_else(|_test_ended| Err(unavailable()))
        });
        World {
            resolver,
            replies,
            queries,
        }
    }

    /// Waits until the previous outcome is no longer reused, and returns the new lookup.
    async fn next_lookup(&self) -> Lookup {
        let mut lookup = None;
        until(|| lookup.insert(self.resolver.host(HOST)).outcome().is_none()).await;
        lookup.unwrap()
    }

    /// Runs a new lookup that gets `reply`.
    async fn reply(&self, reply: Result<Record, LookupError>) -> Lookup {
        let lookup = self.next_lookup().await;
        self.replies.send(reply).unwrap();
        until(|| lookup.outcome().is_some()).await;
        lookup
    }
}

async fn until(mut condition: impl FnMut() -> bool) {
    let poll = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, poll).await.unwrap();
}

fn record(last: u8) -> Record {
    Record::new(HOST, &[[127, 0, 0, last].into()])
}

fn query() -> Query {
    Query::Host(HOST.to_owned())
}

fn unavailable() -> LookupError {
    LookupError::Unavailable("no response".to_owned())
}

fn not_found() -> LookupError {
    LookupError::NotFound("no such name".to_owned())
}

async fn answer(lookup: Lookup) -> Option<(Record, bool)> {
    let answer = timeout(DEADLINE, lookup.answer()).await.unwrap().ok()?;
    Some((Record::clone(&answer.record), answer.is_current))
}

#[tokio::test]
async fn abandoned_lookup_is_shared_and_serves_later_attempts() {
    let world = World::new();
    for _ in 0..10 {
        let lookup = world.resolver.host(HOST);
        assert!(timeout(Duration::ZERO, lookup.answer()).await.is_err());
    }
    let last = world.resolver.host(HOST);
    world.replies.send(Ok(record(1))).unwrap();
    assert_eq!(answer(last).await, Some((record(1), true)));
    assert_eq!(world.queries.load(Ordering::Relaxed), 1);
    let hanging = world.next_lookup().await;
    assert_eq!(answer(hanging).await, Some((record(1), false)));
}

#[tokio::test]
async fn record_outlasts_a_failure_but_not_an_answer() {
    let world = World::new();
    let steps = [
        (Err(unavailable()), None),
        (Ok(record(1)), Some((record(1), true))),
        (Err(unavailable()), Some((record(1), false))),
        (Ok(record(2)), Some((record(2), true))),
        (Err(unavailable()), Some((record(2), false))),
        (Err(not_found()), None),
        (Err(unavailable()), None),
    ];
    for (reply, expected) in steps {
        assert_eq!(answer(world.reply(reply).await).await, expected);
    }
}

#[tokio::test]
async fn denied_record_of_a_member_is_dialed_but_neither_trusted_nor_saved() {
    let world = World::new();
    world.resolver.restore(&query(), record(1));
    assert_eq!(world.resolver.kept(), [(query(), Arc::new(record(1)))]);
    let lookup = world.reply(Err(not_found())).await;
    assert_eq!(lookup.last_record(), Some(&record(1)));
    assert_eq!(answer(lookup).await, Some((record(1), false)));

    world.resolver.restore(&query(), record(1));
    let lookup = world.reply(Err(unavailable())).await;
    assert!(lookup.is_denied());
    assert_eq!(answer(lookup).await, Some((record(1), false)));
    assert_eq!(world.resolver.kept(), []);
}

#[tokio::test]
async fn old_record_is_used_only_if_it_is_kept() {
    let world = World::new();
    world.reply(Ok(record(1))).await;
    let later = Instant::now() + RECORD_AGE_MAX;
    let remembered = || world.resolver.state().entries[&query()].subscribe(later);
    assert_eq!(remembered().last_record(), None);
    world.resolver.keep(&query());
    assert_eq!(remembered().last_record(), Some(&record(1)));
}

#[tokio::test]
async fn silent_name_server_occupies_a_bounded_number_of_threads_and_entries() {
    let world = World::new();
    let start = |number| world.resolver.host(&format!("{number}.test"));
    let lookups: Vec<Lookup> = (0..ENTRIES_MAX).map(start).collect();
    until(|| world.queries.load(Ordering::Relaxed) == THREADS_MAX).await;
    assert_eq!(world.resolver.state().threads, THREADS_MAX);
    assert!(matches!(start(ENTRIES_MAX).outcome(), Some(Err(_))));
    assert!(answer(world.resolver.host("127.0.0.1")).await.is_some());

    for _ in &lookups {
        world.replies.send(Ok(record(1))).unwrap();
    }
    until(|| world.resolver.state().threads == 0).await;
    assert!(lookups.iter().all(|lookup| lookup.outcome().is_some()));
    let oldest = Query::Host("0.test".to_owned());
    world.resolver.keep(&oldest);
    assert!(start(ENTRIES_MAX).outcome().is_none());
    let state = world.resolver.state();
    assert!(state.entries.len() == ENTRIES_MAX && state.entries.contains_key(&oldest));
}

#[test]
fn blocking_lookup_waits_for_a_slow_answer_unless_the_remembered_one_is_plausible() {
    for (reply, is_plausible, expected) in [
        (Ok(record(2)), false, 2),
        (Err(unavailable()), false, 1),
        (Ok(record(2)), true, 1),
    ] {
        let (release, released) = std::sync::mpsc::channel();
        let released = Mutex::new(released);
        let resolver = Resolver::new(move |_query| {
            let _closed = released.lock().unwrap().recv();
            reply.clone()
        });
        resolver.restore(&query(), record(1));
        let check = |_: &Record| is_plausible || release.send(()).is_err();
        let resolved = resolver
            .resolve_blocking(&[HOST.to_owned()], check)
            .remove(0);
        assert_eq!(*resolved.unwrap(), record(expected));
    }
}
