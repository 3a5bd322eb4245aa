//! Connects to a peer by name, or at its last address while DNS fails. A new leader opens new
//! connections, so a failover would otherwise depend on DNS.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

/// How long a lookup may take before the last address is tried too.
const LOOKUP_GRACE: Duration = Duration::from_millis(50);

/// A name also stops resolving when its host is gone, and that address may then never respond.
const LAST_ADDRESS_TIMEOUT: Duration = Duration::from_millis(500);

/// Connects to the first result of `lookup` that accepts. A failure of `last` is never reported,
/// because the peer may have moved.
pub(super) async fn connect(
    lookup: impl Future<Output = io::Result<impl Iterator<Item = SocketAddr>>>,
    last: Option<SocketAddr>,
    source: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let fall_back = |delay| async move {
        let last = last?;
        sleep(delay).await;
        timeout(LAST_ADDRESS_TIMEOUT, connect_to(last, source))
            .await
            .ok()?
            .ok()
    };
    let resolved = tokio::select! {
        // A current address is better.
        biased;
        resolved = lookup => resolved,
        Some(stream) = fall_back(LOOKUP_GRACE) => return Ok(stream),
    };
    let addresses = match resolved {
        Ok(addresses) => addresses,
        Err(error) => return fall_back(Duration::ZERO).await.ok_or(error),
    };
    let mut result = Err(io::ErrorKind::NotFound.into());
    for to in addresses {
        result = connect_to(to, source).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

async fn connect_to(to: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = match to {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let stream = socket.connect(to).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::iter::{Once, once};
    use std::net::TcpListener;

    use super::*;

    type Lookup = io::Result<Once<SocketAddr>>;

    #[tokio::test]
    async fn last_address_is_used_only_while_the_lookup_fails() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [old, new] = listeners.each_ref().map(|it| it.local_addr().unwrap());
        let failed = || ready(Lookup::Err(io::Error::other("no DNS")));
        let hung = connect(pending::<Lookup>(), Some(old), None);
        let streams = [
            timeout(Duration::from_mins(1), hung).await.unwrap(),
            connect(failed(), Some(old), None).await,
            connect(ready(Ok(once(new))), Some(old), None).await,
        ];
        assert_eq!(
            streams.map(|it| it.unwrap().peer_addr().unwrap()),
            [old, old, new]
        );
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let error = connect(failed(), closed.local_addr().ok(), None)
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "no DNS");
    }
}
