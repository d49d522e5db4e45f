//! Opens listening sockets.

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

const BACKLOG: i32 = 1_024;

/// Returns a nonblocking listener. `[::]` stands for all IPv4 and IPv6 addresses, also on a kernel without IPv6. With
/// `is_shared`, two processes can have the port at the same time.
///
/// # Errors
/// The address cannot be bound.
pub fn listen(address: SocketAddr, is_shared: bool) -> io::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = match rustix::net::socket_with(family, SocketType::STREAM, flags, None) {
        Err(Errno::AFNOSUPPORT) if address.is_ipv6() && address.ip().is_unspecified() => {
            return listen((Ipv4Addr::UNSPECIFIED, address.port()).into(), is_shared);
        }
        opened => opened?,
    };
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    sockopt::set_socket_reuseaddr(&socket, true)?;
    sockopt::set_socket_reuseport(&socket, is_shared)?;
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_listeners_can_have_one_port() {
        for (is_shared, ip) in
            [(false, Ipv4Addr::LOCALHOST.into()), (true, Ipv4Addr::LOCALHOST.to_ipv6_mapped().into())]
        {
            let first = listen(SocketAddr::new(ip, 0), is_shared).unwrap();
            let address = first.local_addr().unwrap();
            assert_eq!(listen(address, is_shared).is_ok(), is_shared);
            assert!(std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, address.port())).is_ok());
        }
    }
}
