//! The threads that serve client connections.
//!
//! The node runs on one thread, which also serves the first connection, so a write there needs no
//! wakeup of another connection thread. Each further connection goes to the thread with the fewest
//! connections, which spreads many clients over all CPUs of the node.
//!
//! Invariants:
//! - A connection and all its requests stay on one thread.
//! - The threads run until the process exits.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::thread::Builder;

use tokio::net::TcpStream;
use tokio::runtime::{self, Handle};

/// A thread that serves connections.
#[derive(Clone, Debug)]
pub struct ConnectionThread {
    runtime: Handle,
    /// Each connection holds a clone, so the reference count measures the load.
    connections: Arc<()>,
}

impl ConnectionThread {
    /// Returns a handle for the caller's runtime.
    pub fn current() -> ConnectionThread {
        ConnectionThread {
            runtime: Handle::current(),
            connections: Arc::default(),
        }
    }

    fn start() -> io::Result<ConnectionThread> {
        let (sender, receiver) = channel();
        let serve = move || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build();
            let handle = runtime.as_ref().map(|runtime| runtime.handle().clone());
            // The send cannot fail, because the spawning thread is waiting for it.
            let _sent = sender.send(handle.map_err(io::Error::kind));
            if let Ok(runtime) = runtime {
                runtime.block_on(pending::<()>());
            }
        };
        Builder::new().name("connections".to_owned()).spawn(serve)?;
        let runtime = receiver.recv().map_err(io::Error::other)??;
        Ok(ConnectionThread {
            runtime,
            connections: Arc::default(),
        })
    }

    /// Returns the runtime on which to spawn the connection's tasks.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Moves `stream` to this thread's I/O driver.
    pub fn adopt(&self, stream: TcpStream) -> io::Result<TcpStream> {
        let stream = stream.into_std()?;
        let _guard = self.runtime.enter();
        TcpStream::from_std(stream)
    }
}

/// The pool of threads that serve client connections. Clones share the threads and their load.
#[derive(Clone, Debug)]
pub struct ConnectionThreads {
    all: Arc<[ConnectionThread]>,
}

impl ConnectionThreads {
    /// Spawns `threads - 1` threads. The calling thread, which runs the node, counts as the first.
    pub fn start(threads: usize) -> io::Result<ConnectionThreads> {
        let others = (1..threads).map(|_| ConnectionThread::start());
        let all = std::iter::once(Ok(ConnectionThread::current())).chain(others);
        Ok(ConnectionThreads {
            all: all.collect::<io::Result<_>>()?,
        })
    }

    /// Returns the thread with the fewest connections, or `None` if there is only one thread.
    pub fn least_loaded(&self) -> Option<&ConnectionThread> {
        let all = (self.all.len() > 1).then_some(&self.all)?;
        all.iter()
            .min_by_key(|thread| Arc::strong_count(&thread.connections))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn assigns_least_loaded_thread_preferring_node_thread() {
        let threads = ConnectionThreads::start(3).unwrap();
        let is_current = |thread: &ConnectionThread| thread.runtime.id() == Handle::current().id();
        let mut assigned: Vec<_> = (0..6)
            .map(|_| threads.least_loaded().unwrap().clone())
            .collect();
        let on_node_thread: Vec<_> = assigned.iter().map(is_current).collect();
        assert_eq!(on_node_thread, [true, false, false, true, false, false]);
        assigned.remove(1);
        assert!(!is_current(threads.least_loaded().unwrap()));
        assert!(
            ConnectionThreads::start(1)
                .unwrap()
                .least_loaded()
                .is_none()
        );
    }

    #[tokio::test]
    async fn adopted_stream_is_served_on_its_new_thread() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (client, accepted) = tokio::join!(TcpStream::connect(address), listener.accept());
        let _client = client.unwrap();
        let (stream, _from) = accepted.unwrap();
        let thread = ConnectionThread::start().unwrap();
        let stream = thread.adopt(stream).unwrap();
        let serving = thread.runtime().spawn(async move {
            stream.writable().await.unwrap();
            std::thread::current().name().map(str::to_owned)
        });
        assert_eq!(serving.await.unwrap().as_deref(), Some("connections"));
    }
}
