//! Binds the Unix sockets among a node's client and metrics URLs.

use std::io::ErrorKind;

use hstore_runtime::platform::SOCKET_PATH_BYTES_MAX;
use hstore_term::{CommandError, command_error};

use super::{ListenAddress, Ports, Purpose};
use crate::settings::Settings;

pub(super) fn bind(ports: &mut Ports, settings: &Settings) -> Result<(), CommandError> {
    let urls = &settings.urls;
    for (index, url) in urls.client.iter().chain(&urls.metrics).enumerate() {
        let Some(path) = &url.socket else { continue };
        let address = ListenAddress::Unix(path.clone());
        let is_plain = !url.is_tls;
        let is_client = index < urls.client.len();
        if is_client
            && let Some(first) = urls.client[..index]
                .iter()
                .find(|it| it.socket == url.socket)
        {
            ports
                .mixed
                .extend((first.is_tls != url.is_tls).then_some(address));
            continue;
        }
        let socket = address.listen().map_err(|error| match error.kind() {
            ErrorKind::AddrInUse => {
                command_error!(PortInUse, "{address} is in use, or is not a Unix socket")
                    .hint("stop the program that listens there, or use another path")
            }
            _ => command_error!(
                InvalidConfig,
                "cannot listen on the Unix socket {address}: {error}"
            )
            .hint(format!(
                "use a path of at most {SOCKET_PATH_BYTES_MAX} bytes in a directory that this user \
                 can write"
            )),
        })?;
        if !is_client {
            ports.others.push((Purpose::Metrics { is_plain }, socket));
        } else if index > 0 {
            ports.others.push((Purpose::Client { is_plain }, socket));
        } else {
            // There is no TCP URL. Serving a port anyway would bypass the socket's permissions.
            ports.client.listener = socket;
            ports.client.bound.set_port(0);
            if settings.advertise_client.is_none() {
                let scheme = if is_plain { "unix" } else { "unixs" };
                ports.client.advertised = format!("{scheme}://{address}");
            }
        }
    }
    Ok(())
}
