//! Asks the kernel which user owns the other end of a TCP connection on loopback; see sock_diag(7).

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use tokio::net::TcpStream;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const TCP_ESTABLISHED: u8 = 1;
/// `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;

struct SocketFacts {
    state: u8,
    uid: u32,
    /// 0 once the socket is closed. The kernel then reports root as its user.
    inode: u32,
}

/// The user of the client.
pub(super) fn peer_uid(stream: &TcpStream) -> io::Result<u32> {
    let SocketFacts { state, uid, inode } = find_socket(stream.peer_addr()?, stream.local_addr()?)?;
    // This fails after a reset, when the port may have gone to another user's connection.
    stream.peer_addr()?;
    if state == TCP_ESTABLISHED && inode != 0 { Ok(uid) } else { Err(io::ErrorKind::NotConnected.into()) }
}

/// Checks that the kernel finds the socket that listens at this address.
pub(super) fn check_support(listener: SocketAddr) -> io::Result<()> {
    find_socket(listener, SocketAddr::new(listener.ip(), 0)).map(drop).map_err(|error| {
        io::Error::other(format!(
            "the kernel does not report which user owns a connection ({error}): run `modprobe tcp_diag`"
        ))
    })
}

fn find_socket(own: SocketAddr, other: SocketAddr) -> io::Result<SocketFacts> {
    let family = if own.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let (sequence_and_port, any_state, any_interface, no_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_port,
        &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
        &any_state,
        &own.port().to_be_bytes(),
        &other.port().to_be_bytes(),
        &address_bytes(own.ip()),
        &address_bytes(other.ip()),
        &any_interface,
        &no_cookie,
    ]
    .concat();
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    // The kernel answers before this call returns.
    rustix::net::send(&socket, &request, SendFlags::empty())?;
    let mut answer = [0_u8; 256];
    rustix::net::recv(&socket, &mut answer, RecvFlags::DONTWAIT)?;
    // `inet_diag_msg` or `nlmsgerr` follows the four words of `nlmsghdr`.
    let words = &answer.as_chunks::<4>().0[4..];
    if answer[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(io::Error::from_raw_os_error(i32::from_ne_bytes(words[0]).saturating_neg()));
    }
    Ok(SocketFacts { state: words[0][1], uid: u32::from_ne_bytes(words[16]), inode: u32::from_ne_bytes(words[17]) })
}

fn address_bytes(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_has_a_user_until_it_closes_its_socket() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        check_support(listener.local_addr().unwrap()).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert_eq!(peer_uid(&accepted).unwrap(), rustix::process::geteuid().as_raw());
        drop(client);
        assert!(peer_uid(&accepted).is_err());
    }
}
