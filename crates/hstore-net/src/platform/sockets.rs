//! Finds the owner of a TCP socket in the tables of `proc_net(5)`.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use super::SocketOwner;

/// A socket of either family can have an IPv4 connection.
const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];

/// A table is not a snapshot, so a read can miss a socket while others come and go.
const ATTEMPTS: usize = 3;

/// Returns the owner of the socket that is bound to `local` and connected to `remote`. It blocks
/// for a time that grows with the number of sockets. The caller must have a TCP socket of its own.
pub fn socket_owner(local: SocketAddr, remote: SocketAddr) -> io::Result<SocketOwner> {
    let wanted = [local, remote].map(|it| (it.ip().to_canonical(), it.port()));
    let mut result = SocketOwner::Unsupported;
    for path in TABLES.repeat(ATTEMPTS) {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        for line in BufReader::new(file).lines().skip(1) {
            result = SocketOwner::Closed;
            if let Some((ends, user)) = parse_row(&line?)
                && ends == wanted
            {
                return Ok(SocketOwner::User(user));
            }
        }
    }
    Ok(result)
}

/// Returns the two ends and the owner of a socket that a process has open.
fn parse_row(line: &str) -> Option<([(IpAddr, u16); 2], u32)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let &[_, local, remote, _, _, _, _, user, _, inode, ..] = &fields[..] else {
        return None;
    };
    // A socket that its process has closed is listed with the user ID of root.
    if inode == "0" {
        return None;
    }
    let ends = [parse_address(local)?, parse_address(remote)?];
    Some((ends, user.parse().ok()?))
}

/// An address is a sequence of 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => IpAddr::from(v4),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn socket_has_an_owner_only_while_it_is_open() {
        let user = rustix::process::geteuid().as_raw();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let owner = |remote| socket_owner(client, remote).unwrap();
        assert_eq!(owner(server), SocketOwner::User(user));
        assert_eq!(owner(([127, 0, 0, 2], 1).into()), SocketOwner::Closed);
        drop(stream);
        // A process that another test is starting can hold a copy of the socket for a moment.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        while owner(server) != SocketOwner::Closed {
            assert!(std::time::Instant::now() < deadline);
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn mapped_address_equals_its_ipv4_address() {
        let mapped = parse_address("0000000000000000FFFF00000100007F:094B");
        assert_eq!(mapped, Some(([127, 0, 0, 1].into(), 2379)));
        assert_eq!(mapped, parse_address("0100007F:094B"));
    }
}
