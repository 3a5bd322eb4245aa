//! Opens outgoing TCP connections, and races the addresses of a name as in RFC 8305.
//!
//! Invariant: the failure of a remembered address is never reported, because the host may have
//! moved. `ConnectionRefused` therefore always comes from an address that DNS returns now.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rustix::net::sockopt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::address::Address;
use crate::dial::{Dial, Wire};
use crate::dns::{Lookup, Record, Resolver};
use crate::race::{HEAD_START, Race};
use crate::tls::TCP_KEEP_ALIVE;

/// The time for each remembered address after the lookup has failed. A name also stops resolving
/// when its host is gone, and its address may then never respond.
const REMEMBERED_TIMEOUT: Duration = Duration::from_millis(500);

/// Connects to `address` with the default [`Tcp`]. The caller limits the time.
pub fn connect(address: &Address) -> BoxFuture<'static, io::Result<TcpStream>> {
    Tcp::default().connect(address.host(), address.port())
}

/// The dialer of all TCP connections to a name. They have `TCP_NODELAY` and keepalive set.
#[derive(Clone, Debug, Default)]
pub struct Tcp {
    /// Resolves the host.
    pub resolver: Resolver,
    /// The local address to bind, or `None` to let the OS choose.
    pub source: Option<IpAddr>,
    /// The time limit, which starts once there is an address to dial.
    pub timeout: Option<Duration>,
}

impl Tcp {
    /// Creates a dialer with a time limit that does not include the lookup.
    pub fn with_timeout(timeout: Duration) -> Tcp {
        Tcp {
            timeout: Some(timeout),
            ..Tcp::default()
        }
    }

    /// Connects to the first address of `host` that accepts.
    pub fn connect(&self, host: &str, port: u16) -> BoxFuture<'static, io::Result<TcpStream>> {
        let tcp = self.clone();
        let host = host.to_owned();
        async move { tcp.resolve_and_connect(&host, port).await }.boxed()
    }

    async fn resolve_and_connect(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let lookup = self.resolver.host(host);
        let answer = lookup.answer().await?;
        let connecting = if answer.is_current {
            self.race(&answer.record, port).boxed()
        } else {
            self.race_remembered(&lookup, &answer.record, port).boxed()
        };
        let Some(limit) = self.timeout else {
            return connecting.await;
        };
        timeout(limit, connecting).await.unwrap_or_else(|_elapsed| {
            let message = format!("connection timed out after {} ms", limit.as_millis());
            Err(io::Error::new(io::ErrorKind::TimedOut, message))
        })
    }

    /// Dials a remembered record until `lookup` has a current one.
    async fn race_remembered(
        &self,
        lookup: &Lookup,
        remembered: &Record,
        port: u16,
    ) -> io::Result<TcpStream> {
        let outcome = tokio::select! {
            // A current address is better.
            biased;
            outcome = lookup.current() => outcome,
            Ok(stream) = self.race(remembered, port) => return Ok(stream),
        };
        let error = match outcome {
            Ok(current) => return self.race(&current, port).await,
            Err(error) => error,
        };
        let limit = REMEMBERED_TIMEOUT * remembered.addresses.len() as u32;
        if lookup.fallback(&error).is_some()
            && let Ok(Ok(stream)) = timeout(limit, self.race(remembered, port)).await
        {
            return Ok(stream);
        }
        Err(error.into())
    }

    async fn race(&self, record: &Record, port: u16) -> io::Result<TcpStream> {
        let addresses = record.with_port(port);
        if let [only] = addresses[..] {
            return self.open(only).await;
        }
        let attempt = |to: SocketAddr| async move {
            let mut opening = pin!(self.open(to));
            if let Ok(result) = timeout(HEAD_START, &mut opening).await {
                return result;
            }
            // Otherwise enough silent addresses would use up the time of every attempt.
            self.resolver.demote(&record.name, to.ip());
            opening.await
        };
        let ordered = order(addresses, &self.resolver.demoted(&record.name));
        let mut race = Race::new(ordered.into_iter().map(attempt).collect());
        let mut failure = io::Error::other(format!("{} has no address", record.name));
        while let Some(result) = race.next().await {
            match result {
                Ok(stream) => return Ok(stream),
                // A refusal says more than an address family without a route.
                Err(_) if failure.kind() == io::ErrorKind::ConnectionRefused => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn open(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let socket = match to {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if let Some(source) = self.source {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        socket.set_nodelay(true)?;
        socket.set_keepalive(true)?;
        sockopt::set_tcp_keepidle(&socket, TCP_KEEP_ALIVE)?;
        socket.connect(to).await
    }
}

impl Dial for Tcp {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        let address = address.parse::<Address>().map_err(io::Error::other);
        let connecting = address.map(|to| self.connect(to.host(), to.port()));
        async move { Ok(Box::new(connecting?.await?) as Box<dyn Wire>) }.boxed()
    }
}

/// Alternates between the address families, starting with the one that the system prefers
/// (RFC 8305, section 4), and then moves the `demoted` addresses to the end.
fn order(addresses: Vec<SocketAddr>, demoted: &[IpAddr]) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) =
        (addresses.into_iter()).partition(|address| address.is_ipv4() == prefers_ipv4);
    let mut ordered = Vec::new();
    let mut others = others.into_iter();
    for address in preferred {
        ordered.push(address);
        ordered.extend(others.next());
    }
    ordered.extend(others);
    ordered.sort_by_key(|address| demoted.iter().position(|ip| *ip == address.ip()));
    ordered
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tokio::net::TcpListener;

    use super::*;
    use crate::dns::{LookupError, Query};

    const HOST: &str = "db.test";
    const DEADLINE: Duration = Duration::from_mins(1);

    fn ip(last: u8) -> IpAddr {
        [127, 0, 0, last].into()
    }

    fn dialer(backend: impl Fn() -> Result<Record, LookupError> + Send + Sync + 'static) -> Tcp {
        Tcp {
            resolver: Resolver::new(move |_| backend()),
            ..Tcp::default()
        }
    }

    /// Returns a dialer that remembers 127.0.0.1 from an earlier process.
    fn restarted(backend: impl Fn() -> Result<Record, LookupError> + Send + Sync + 'static) -> Tcp {
        let tcp = dialer(backend);
        let record = Record::new(HOST, &[ip(1)]);
        tcp.resolver.restore(&Query::Host(HOST.to_owned()), record);
        tcp
    }

    async fn reached(tcp: &Tcp, port: u16) -> io::Result<IpAddr> {
        let stream = timeout(DEADLINE, tcp.connect(HOST, port)).await.unwrap()?;
        Ok(stream.peer_addr()?.ip())
    }

    /// Listens on one free port at 127.0.0.1 and the following addresses.
    fn listeners(count: u8) -> (Vec<TcpListener>, u16) {
        let listen = |ip, port| {
            let socket = TcpSocket::new_v4()?;
            socket.bind(SocketAddr::new(ip, port))?;
            socket.listen(0)
        };
        loop {
            let mut all = vec![listen(ip(1), 0).unwrap()];
            let port = all[0].local_addr().unwrap().port();
            all.extend((2..=count).filter_map(|last| listen(ip(last), port).ok()));
            if all.len() == usize::from(count) {
                return (all, port);
            }
        }
    }

    /// Fills the listener's queue, after which the kernel drops connection requests.
    async fn silence(listener: &TcpListener) -> TcpStream {
        let address = listener.local_addr().unwrap();
        TcpStream::connect(address).await.unwrap()
    }

    #[test]
    fn families_alternate_and_demoted_addresses_come_last() {
        let sockets = |text: &str| -> Vec<SocketAddr> {
            let ips = text.split(' ').map(|ip| ip.parse::<IpAddr>().unwrap());
            ips.map(|ip| (ip, 1).into()).collect()
        };
        let addresses = sockets("::1 ::2 ::3 127.0.0.1 127.0.0.2");
        assert_eq!(
            order(addresses.clone(), &[]),
            sockets("::1 127.0.0.1 ::2 127.0.0.2 ::3")
        );
        assert_eq!(
            order(addresses, &[ip(2), ip(1)]),
            sockets("::1 ::2 ::3 127.0.0.2 127.0.0.1")
        );
    }

    #[tokio::test]
    #[cfg_attr(
        any(not(target_os = "linux"), hstore_portable),
        ignore = "needs Linux's loopback"
    )]
    async fn silent_addresses_are_overtaken_and_then_tried_last() {
        let (listeners, port) = listeners(3);
        let _queued = [silence(&listeners[0]).await, silence(&listeners[1]).await];
        let tcp = dialer(|| Ok(Record::new(HOST, &[ip(1), ip(2), ip(3)])));
        assert_eq!(reached(&tcp, port).await.unwrap(), ip(3));
        assert_eq!(tcp.resolver.demoted(HOST)[..2], [ip(1), ip(2)]);
    }

    #[tokio::test]
    #[cfg_attr(
        any(not(target_os = "linux"), hstore_portable),
        ignore = "needs Linux's loopback"
    )]
    async fn time_limit_does_not_include_the_lookup() {
        const LIMIT: Duration = Duration::from_millis(300);
        let (_listeners, port) = listeners(1);
        let mut tcp = dialer(|| {
            std::thread::sleep(2 * LIMIT);
            Ok(Record::new(HOST, &[ip(1)]))
        });
        tcp.timeout = Some(LIMIT);
        assert_eq!(reached(&tcp, port).await.unwrap(), ip(1));
        // That connection has filled the queue.
        let error = reached(&tcp, port).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn remembered_address_is_dialed_while_the_lookup_hangs_or_fails() {
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let released = Mutex::new(released);
        let hanging = restarted(move || {
            let _dropped = released.lock().unwrap().recv();
            Err(LookupError::Unavailable("no DNS".to_owned()))
        });
        let failing = restarted(|| Err(LookupError::Unavailable("no DNS".to_owned())));
        let denying = restarted(|| Err(LookupError::NotFound("no name".to_owned())));
        for tcp in [hanging, failing, denying] {
            let (_listeners, port) = listeners(1);
            assert_eq!(reached(&tcp, port).await.unwrap(), ip(1));
        }
    }

    #[tokio::test]
    #[cfg_attr(
        any(not(target_os = "linux"), hstore_portable),
        ignore = "needs Linux's loopback"
    )]
    async fn late_answer_overtakes_a_silent_remembered_address() {
        let (listeners, port) = listeners(2);
        let _queued = silence(&listeners[0]).await;
        let tcp = restarted(|| {
            std::thread::sleep(HEAD_START);
            Ok(Record::new(HOST, &[ip(2)]))
        });
        assert_eq!(reached(&tcp, port).await.unwrap(), ip(2));
    }

    #[tokio::test]
    #[cfg_attr(
        any(not(target_os = "linux"), hstore_portable),
        ignore = "needs Linux's loopback"
    )]
    async fn only_a_current_address_is_reported_as_refusing() {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind((ip(1), 0).into()).unwrap();
        let port = closed.local_addr().unwrap().port();
        let failing = restarted(|| Err(LookupError::Unavailable("no DNS".to_owned())));
        let error = reached(&failing, port).await.unwrap_err();
        assert_eq!(error.to_string(), "no DNS");

        // The IPv6 address fails last, because it does not fit the source.
        let record = Arc::new(Record::new(HOST, &[ip(1), "::1".parse().unwrap()]));
        let mut working = dialer(move || Ok(Record::clone(&record)));
        working.source = Some(ip(1));
        let error = reached(&working, port).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
