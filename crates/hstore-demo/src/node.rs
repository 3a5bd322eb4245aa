//! Support for a demo node process. It differs from a regular node in its throttled disk, its
//! greeting to the proxy and its control socket.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;

use futures::future::BoxFuture;
use hstore_net::dial::{Dial, Wire};
use hstore_net::tcp::Tcp;
use hstore_storage::disk::Disk;
use hstore_storage::os::OsDisk;
use hstore_term::{CommandError, command_error};
use tokio::io::AsyncWriteExt as _;

use super::control_socket::ControlReceiver;
use super::slow_disk::{DiskMode, SyncThrottle, ThrottledDisk};

const JOIN_FLAG: &str = "--join";

/// Returns the dialer of a node's peer connections, which tells the demo's proxy the node's `number`.
pub fn peer_dialer(number: u8) -> Arc<dyn Dial> {
    Arc::new(GreetingDialer(number))
}

struct GreetingDialer(u8);

impl Dial for GreetingDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>> {
        let connecting = Tcp::default().dial(address);
        let greeting = hstore_links::greeting(self.0);
        Box::pin(async move {
            let mut wire = connecting.await?;
            wire.write_all(&greeting).await?;
            Ok(wire)
        })
    }
}

/// Attaches this process to the demo that spawned it, and returns the disk that the demo controls.
pub fn attach() -> Result<Arc<dyn Disk>, CommandError> {
    let control = ControlReceiver::from_stdin()?;
    let throttle = Arc::new(SyncThrottle::default());
    spawn_control_thread(control, Arc::clone(&throttle))?;
    Ok(Arc::new(ThrottledDisk::new(OsDisk::new(), throttle)))
}

/// Spawns a thread that applies control messages and kills the process when the demo exits.
fn spawn_control_thread(
    mut control: ControlReceiver,
    throttle: Arc<SyncThrottle>,
) -> Result<(), CommandError> {
    let read_loop = move || {
        while let Some(command) = control.recv() {
            if let Some(mode) = DiskMode::parse(&command) {
                tracing::info!(disk = mode.as_str(), "changing the disk mode");
                throttle.set(mode);
            } else {
                tracing::warn!(word = command, "ignoring an unknown control message");
            }
        }
        // The demo has exited and its data is about to be deleted, so skip the graceful shutdown.
        hstore_runtime::kill_self();
    };
    std::thread::Builder::new()
        .name("control".to_owned())
        .spawn(read_loop)
        .map(drop)
        .map_err(|error| command_error!(Internal, "cannot spawn a thread: {error}"))
}

/// Re-executes the process with the same control socket. Omits `--join`, because the node is
/// already a member. Returns only on failure.
pub fn reexec() -> CommandError {
    let mut arguments = Vec::new();
    let mut original = std::env::args_os().skip(1);
    while let Some(argument) = original.next() {
        if argument == JOIN_FLAG {
            let _host = original.next();
        } else {
            arguments.push(argument);
        }
    }
    let error = match crate::platform::own_program() {
        Ok(program) => Command::new(program).args(arguments).exec(),
        Err(error) => error,
    };
    command_error!(Internal, "the node stopped but failed to restart: {error}")
}

#[tokio::test]
async fn dialer_greets_the_proxy() {
    use tokio::io::AsyncReadExt as _;

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let wire = peer_dialer(7).dial(&address.to_string()).await;
    drop(wire.unwrap());
    let (mut socket, _) = listener.accept().await.unwrap();
    let mut received = Vec::new();
    socket.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, hstore_links::greeting(7));
}
