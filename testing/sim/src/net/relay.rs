//! Relays the frames of one connection.
//!
//! Invariants:
//! 1. Frames arrive in order, or the connection closes at both ends.
//! 2. Frames sent before a crash are delivered before the connection closes, unless a cut blocks
//!    them.
//! 3. A silently failed connection still accepts frames, but delivers only those already in flight.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hstore_node::{Duplex, Hello, Node};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{CUT_TIMEOUT, Connection, Net};

/// The number of frames in flight per direction before the sender blocks.
const IN_FLIGHT_MAX: usize = 64;

/// The time to detect a silently failed connection. Matches the server's transport.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// One direction of a connection.
#[derive(Clone)]
struct Direction {
    net: Net,
    link: Arc<Connection>,
    from: String,
    to: String,
}

/// Spawns the tasks that relay both directions of a connection, and its replay if any.
pub(super) fn spawn(
    net: &Net,
    link: &Arc<Connection>,
    near: Duplex,
    far: Duplex,
    echo: Option<(Duration, Hello, Node)>,
) {
    let copies = echo.map(|(delay, hello, node)| {
        let (copies, copied) = mpsc::channel(IN_FLIGHT_MAX);
        tokio::spawn(replay(delay, hello, node, copied));
        copies
    });
    let direction = |from: &str, to: &str| Direction {
        net: net.clone(),
        link: link.clone(),
        from: from.to_owned(),
        to: to.to_owned(),
    };
    let out = direction(&link.from, &link.to);
    let back = direction(&link.to, &link.from);
    let (to_far, arriving_far) = mpsc::channel(IN_FLIGHT_MAX);
    let (to_near, arriving_near) = mpsc::channel(IN_FLIGHT_MAX);
    let far_delivery = tokio::spawn(deliver(out.clone(), arriving_far, far.tx));
    let near_delivery = tokio::spawn(deliver(back.clone(), arriving_near, near.tx));
    tokio::spawn(send(out, near.rx, to_far, near_delivery, copies));
    tokio::spawn(send(back, far.rx, to_near, far_delivery, None));
}

/// Queues the frames sent by one end. `delivery` is the task that delivers frames to that same end.
async fn send(
    direction: Direction,
    mut rx: mpsc::Receiver<Bytes>,
    in_flight: mpsc::Sender<(Instant, Bytes)>,
    delivery: JoinHandle<()>,
    copies: Option<mpsc::Sender<Bytes>>,
) {
    let mut dead = direction.link.dead.subscribe();
    loop {
        let frame = tokio::select! {
            biased;
            _died = dead.wait_for(|dead| *dead) => break,
            next = rx.recv() => match next {
                Some(frame) => frame,
                None => return,
            },
        };
        if let Some(copies) = &copies {
            // A replay that falls behind skips frames, which Raft must tolerate.
            let _dropped = copies.try_send(frame.clone());
        }
        let Direction { net, from, to, .. } = &direction;
        let due = net.transmit(from, to, frame.len()).await + net.delay(from, to);
        if in_flight.send((due, frame)).await.is_err() {
            break;
        }
    }
    drop(in_flight);
    // Keep `rx` open until the inbound frames are delivered, letting the sender fill its buffer. If
    // it saw the failure earlier, it would close the connection and lose those frames.
    let _drained = timeout(KEEP_ALIVE, delivery).await;
}

async fn deliver(
    direction: Direction,
    mut arriving: mpsc::Receiver<(Instant, Bytes)>,
    tx: mpsc::Sender<Bytes>,
) {
    let Direction {
        net,
        link,
        from,
        to,
    } = &direction;
    loop {
        let (due, frame) = tokio::select! {
            biased;
            () = tx.closed() => break,
            next = arriving.recv() => match next {
                Some(next) => next,
                None => break,
            },
        };
        sleep_until(due).await;
        net.wait_while_stalled(from, to).await;
        if !wait_while_cut(&direction).await || !wait_while_too_large(&direction, &frame).await {
            break;
        }
        let lost = net.is_offline(to) || net.is_reset(from, to) || net.breaks(from, to);
        if lost || tx.send(frame).await.is_err() {
            return;
        }
    }
    if *link.dead.borrow() {
        // Neither end notices the failure until its keepalive expires.
        arriving.close();
        tokio::select! {
            biased;
            () = tx.closed() => {}
            () = sleep(KEEP_ALIVE) => {}
        }
    }
}

/// Waits for any cut to heal. Returns `false` if the connection fails first.
async fn wait_while_cut(direction: &Direction) -> bool {
    let mut changes = direction.net.changed.subscribe();
    let deadline = Instant::now() + CUT_TIMEOUT;
    while direction.net.is_cut(&direction.from, &direction.to) {
        if *direction.link.dead.borrow() {
            // A dead connection does not retransmit.
            return false;
        }
        match timeout_at(deadline, changes.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return false,
        }
    }
    true
}

/// Waits until the link carries a frame of this size. Returns `false` if the connection fails first.
async fn wait_while_too_large(direction: &Direction, frame: &Bytes) -> bool {
    let Direction { net, from, to, .. } = direction;
    let mut changes = net.changed.subscribe();
    let deadline = Instant::now() + KEEP_ALIVE;
    while net.drops_frame(from, to, frame.len()) {
        if !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

/// Replays frames on a separate connection after `delay`, discarding the responses.
async fn replay(delay: Duration, hello: Hello, node: Node, mut copied: mpsc::Receiver<Bytes>) {
    let Some(first) = copied.recv().await else {
        return;
    };
    sleep(delay).await;
    let (mut ours, theirs) = Duplex::pair();
    if node.accept(&hello, theirs).is_err() {
        return;
    }
    let mut frame = Some(first);
    loop {
        if let Some(frame) = frame.take()
            && ours.tx.send(frame).await.is_err()
        {
            return;
        }
        tokio::select! {
            biased;
            response = ours.rx.recv() => if response.is_none() { return },
            next = copied.recv() => match next {
                Some(next) => frame = Some(next),
                None => return,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;
    use tokio::task::yield_now;

    use super::*;

    const BEFORE: Bytes = Bytes::from_static(b"before");
    const AFTER: Bytes = Bytes::from_static(b"after");

    /// Returns both ends of a connection from "a" to "b".
    fn connection(net: &Net) -> (Duplex, Duplex) {
        let (near, client_side) = Duplex::pair();
        let (far, server_side) = Duplex::pair();
        let link = Arc::new(Connection {
            from: "a".to_owned(),
            to: "b".to_owned(),
            dead: watch::Sender::new(false),
        });
        net.state().connections.push(Arc::downgrade(&link));
        spawn(net, &link, client_side, server_side, None);
        (near, far)
    }

    #[tokio::test(start_paused = true)]
    async fn power_loss_delivers_in_flight_frames_then_times_out() {
        let net = Net::new(1);
        let (near, mut far) = connection(&net);
        assert!(near.tx.send(BEFORE).await.is_ok());
        yield_now().await;
        net.cut_power("a");
        assert!(near.tx.send(AFTER).await.is_ok());
        assert_eq!(far.rx.recv().await, Some(BEFORE));
        let received_at = Instant::now();
        assert_eq!(far.rx.recv().await, None);
        assert!(received_at.elapsed() >= KEEP_ALIVE);
    }

    #[tokio::test(start_paused = true)]
    async fn peer_sees_close_only_after_in_flight_frames() {
        let net = Net::new(1);
        let (near, mut far) = connection(&net);
        assert!(near.tx.send(BEFORE).await.is_ok());
        drop(near);
        for _ in 0..10 {
            assert!(far.tx.send(AFTER).await.is_ok());
            yield_now().await;
        }
        assert_eq!(far.rx.recv().await, Some(BEFORE));
        assert_eq!(far.rx.recv().await, None);
        far.tx.closed().await;
    }
}
