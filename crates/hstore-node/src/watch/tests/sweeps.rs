//! Work on many watchers is done in slices, and is complete and ordered nonetheless.

use hstore_core::auth::{AuthCommand, Principal, TokenKey};

use super::*;

const SLICE: usize = 10;
const WATCHERS: usize = 100;

fn watched(limits: WatchLimits) -> (Fixture, WatchStream) {
    let fixture = Fixture::with_limits(WatchLimits {
        slice_len: SLICE,
        ..limits
    });
    let request = WatchRequest {
        progress: true,
        ..live(one("a"))
    };
    let mut stream = fixture.watch(vec![request; WATCHERS]);
    drain(&mut stream);
    (fixture, stream)
}

/// Returns all deliveries, and checks that each step of the tail queues few of them.
fn in_slices(fixture: &Fixture, stream: &mut WatchStream) -> Vec<String> {
    let mut all = Vec::new();
    while fixture.tail_step() {
        let step = drain_text(stream);
        assert!(step.len() <= 2 * SLICE, "{step:?}");
        all.extend(step);
    }
    all
}

fn for_each_watch(suffix: &str) -> Vec<String> {
    (0..WATCHERS).map(|id| format!("{id}{suffix}")).collect()
}

#[test]
fn progress_waits_for_the_last_slice_of_a_fan_out() {
    let (mut fixture, mut stream) = watched(test_limits());
    fixture.put("a", "1");
    stream.request_progress();
    let expected = [for_each_watch(": a@2"), vec!["all @2".into()]].concat();
    assert_eq!(in_slices(&fixture, &mut stream), expected);
}

#[test]
fn periodic_progress_reaches_every_slice() {
    let (fixture, mut stream) = watched(test_limits());
    for expected in [Vec::new(), for_each_watch(" idle @1")] {
        fixture.hub.tick();
        assert_eq!(in_slices(&fixture, &mut stream), expected);
    }
}

#[test]
fn watches_of_a_closed_stream_are_removed_in_slices_and_make_room_at_once() {
    let (fixture, stream) = watched(WatchLimits {
        watches_max: WATCHERS,
        ..test_limits()
    });
    drop(stream);
    assert!(fixture.hub.stats().watches > WATCHERS / 2);
    let mut stream = fixture.watch(vec![live(one("a")); WATCHERS]);
    assert_eq!(drain_text(&mut stream), for_each_watch(" created @1"));
    drop(stream);
    fixture.settle();
    assert_eq!(fixture.hub.stats().watches, 0);
}

#[test]
fn blocked_watchers_resume_in_linear_time() {
    const BLOCKED: usize = 10_000;
    let mut fixture = Fixture::with_limits(WatchLimits {
        stream_bytes_max: 100_000,
        ..test_limits()
    });
    let mut stream = fixture.watch(vec![live(one("a")); BLOCKED]);
    drain(&mut stream);
    fixture.put("a", "1");
    fixture.settle();
    let mut reads = 0;
    for _ in 0..BLOCKED {
        stream.next().now_or_never().unwrap().unwrap();
        while fixture.catch_up_step() {
            reads += 1;
        }
    }
    assert!(reads < BLOCKED / 20, "{reads} reads");
}

#[test]
fn event_does_not_overtake_the_check_of_permissions() {
    let (mut fixture, _checked_first) = watched(test_limits());
    let anonymous = |key| WatchRequest {
        principal: Principal::Anonymous,
        ..live(one(key))
    };
    let mut stream = fixture.watch([anonymous("idle"), anonymous("secret")]);
    drain(&mut stream);
    fixture.put("secret", "1");
    let name = "root".into();
    let user = "root".into();
    let role = "root".into();
    let key = TokenKey([1; 32]);
    let enable = [
        AuthCommand::UserAdd {
            name,
            password: None,
        },
        AuthCommand::GrantRole { user, role },
        AuthCommand::Enable { key },
    ];
    fixture.apply(enable.map(Command::Auth));
    let seen = in_slices(&fixture, &mut stream);
    let is_denied: Vec<_> = seen.iter().map(|text| text.contains("Denied")).collect();
    assert_eq!(is_denied, [true, true], "{seen:?}");
}
