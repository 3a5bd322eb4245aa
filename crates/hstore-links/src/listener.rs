//! Accepts connections on a node's advertised address.
//!
//! The listener is closed while the node is down, so peers can distinguish a dead node from an
//! unresponsive one, as they could without the proxy.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::relay::{self, Endpoints};
use crate::{Filter, Links, Origins, Route, ports};

/// The initial interval between checks for whether the node is listening again.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The backoff limit. Polling backs off because most nodes of a large cluster may be down.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(80);
/// The timeout for connecting to a node. The kernel accepts even if the process is suspended.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The kernel lowers this to its own limit, which a node's listeners have too.
const BACKLOG: u32 = i32::MAX.unsigned_abs();

/// Checks that the advertised address can be bound.
pub(crate) fn check_bind(route: Route) -> io::Result<()> {
    ports::probe(route.advertised).map(drop).map_err(|error| {
        let message = format!("cannot listen on {}: {error}", route.advertised);
        io::Error::new(error.kind(), message)
    })
}

/// Serves `route` until the task is aborted, which also closes all of its connections.
pub(crate) async fn serve(route: Route, links: Arc<Links>, origins: Arc<Origins>, filter: Filter) {
    let node_down = Arc::new(Notify::new());
    let mut relays = JoinSet::new();
    loop {
        let mut backoff = POLL_INTERVAL;
        while TcpStream::connect(route.backend).await.is_err() {
            sleep(backoff).await;
            backoff = (backoff * 2).min(POLL_INTERVAL_MAX);
        }
        let Ok(listener) = ports::probe(route.advertised).and_then(|it| it.listen(BACKLOG)) else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        loop {
            let accepted = tokio::select! {
                biased;
                // Checked first, so no further connection is accepted for a node that just died.
                () = node_down.notified() => break,
                accepted = listener.accept() => accepted,
                Some(_ended) = relays.join_next() => continue,
            };
            let Ok((mut client, _from)) = accepted else {
                continue;
            };
            if !filter(&client) {
                continue;
            }
            let links = Arc::clone(&links);
            let origins = Arc::clone(&origins);
            let node_down = Arc::clone(&node_down);
            relays.spawn(async move {
                let target = timeout(CONNECT_TIMEOUT, TcpStream::connect(route.backend)).await;
                match target {
                    Ok(Ok(server)) => {
                        let ends = Endpoints {
                            from: if route.has_rules {
                                origins.identify(&mut client).await
                            } else {
                                0
                            },
                            to: route.node,
                        };
                        relay::relay(client, server, ends, &links).await;
                        if TcpStream::connect(route.backend).await.is_err() {
                            node_down.notify_one();
                        }
                    }
                    Ok(Err(error)) => {
                        if error.kind() == io::ErrorKind::ConnectionRefused {
                            node_down.notify_one();
                        }
                        relay::reset(&client);
                    }
                    Err(_elapsed) => relay::reset(&client),
                }
            });
        }
    }
}
