//! Loads with many clients: long-lived connections and concurrent full scans.
//!
//! Invariant: a rejected or timed-out client is an error, so the load never silently shrinks.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hstore_harness::process;
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::etcd::{self, RANGE, REQUEST_TIMEOUT};
use super::grpc::{Connection, Event};
use super::operation::{all_keys, key};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

/// Limits concurrent connection attempts so that they fit in the server's accept backlog.
const CONNECT_CONCURRENCY: usize = 64;

/// Connections that stay open until this value is dropped.
pub(super) struct ConnectionSet(Vec<Connection>);

impl ConnectionSet {
    /// Opens `clients` connections to the nodes round-robin and reads one key on each.
    pub(super) async fn open(addresses: &[String], clients: usize) -> Result<ConnectionSet> {
        process::raise_open_file_limit()?;
        let mut tasks = JoinSet::new();
        for worker in 0..CONNECT_CONCURRENCY {
            let addresses = addresses.to_vec();
            tasks.spawn(async move {
                let mut opened = Vec::new();
                for client in (worker..clients).step_by(CONNECT_CONCURRENCY) {
                    let address = &addresses[client % addresses.len()];
                    let mut connection = Connection::open(address).await?;
                    read_key(&mut connection).await?;
                    opened.push(connection);
                }
                Ok::<_, anyhow::Error>(opened)
            });
        }
        let mut connections = Vec::new();
        while let Some(opened) = tasks.join_next().await {
            connections.extend(opened??);
        }
        Ok(ConnectionSet(connections))
    }

    /// Reads one key on each connection in turn and returns the total time.
    pub(super) async fn read_each(&mut self) -> Result<Duration> {
        let start = Instant::now();
        for connection in &mut self.0 {
            read_key(connection).await?;
        }
        Ok(start.elapsed())
    }
}

async fn read_key(connection: &mut Connection) -> Result<()> {
    connection.call(RANGE, &etcd::get(key(0)).encode_to_vec(), true);
    let (bytes, is_complete) = drain(connection, REQUEST_TIMEOUT).await?;
    ensure!(
        bytes > 0 && is_complete,
        "a connection received no response"
    );
    Ok(())
}

/// Runs `readers` concurrent scans of all keys, each for at most `limit`.
pub(super) async fn scan_all(address: &str, readers: usize, limit: Duration) -> Result<Duration> {
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for _reader in 0..readers {
        let mut connection = Connection::open(address).await?;
        tasks.spawn(async move {
            let request = etcd::range(all_keys());
            connection.call(RANGE_STREAM, &request.encode_to_vec(), true);
            let (bytes, _is_complete) = drain(&mut connection, limit).await?;
            ensure!(bytes > 0, "a scan returned no data");
            Ok(())
        });
    }
    while let Some(read) = tasks.join_next().await {
        read??;
    }
    Ok(start.elapsed())
}

/// Receives the connection's only RPC for at most `limit`. Returns the number of message bytes and
/// whether the RPC completed.
async fn drain(connection: &mut Connection, limit: Duration) -> Result<(usize, bool)> {
    let mut bytes = 0;
    let receiving = async {
        loop {
            for event in connection.exchange().await? {
                match event {
                    Event::Message(_, message) => bytes += message.len(),
                    Event::Ended(_) => return Ok::<_, anyhow::Error>(()),
                }
            }
        }
    };
    let ended = timeout(limit, receiving).await.ok().transpose()?;
    Ok((bytes, ended.is_some()))
}
