//! The floor of a put: three threads pass a datagram, and a majority syncs it. There is no encryption, no election, no
//! store, and no packet is ever lost.

use std::fs::File;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Instant;

use crate::tools::{STEP_TIME_MAX, millis_since};

/// An entry begins with its number.
type Entry = [u8; 128];
/// The log is written in a ring, so that a sync has no blocks to allocate.
const LOG_ENTRIES: u64 = 8_192;

/// The client of a leader with two followers. Dropping it ends them.
pub(crate) struct PutFloor {
    client: UdpSocket,
    /// The leader comes first.
    members: [SocketAddr; 3],
    puts: u64,
}

impl PutFloor {
    pub(crate) fn start(directory: &Path) -> Self {
        let [client, sockets @ ..] = [(); 4].map(|()| UdpSocket::bind("127.0.0.1:0").expect("a free port"));
        client.set_read_timeout(Some(STEP_TIME_MAX)).expect("a socket");
        let address = |socket: &UdpSocket| socket.local_addr().expect("it is bound");
        let (members, client_address) = (sockets.each_ref().map(address), address(&client));
        for (number, socket) in sockets.into_iter().enumerate() {
            let log = open_log(&directory.join(number.to_string()));
            std::thread::spawn(move || match number {
                0 => lead(&socket, &log, client_address, &members[1..]),
                _ => follow(&socket, &log),
            });
        }
        Self { client, members, puts: 0 }
    }

    /// Returns the milliseconds until the answer.
    pub(crate) fn put(&mut self) -> f64 {
        self.puts += 1;
        let mut entry = [b'x'; size_of::<Entry>()];
        entry[..8].copy_from_slice(&self.puts.to_le_bytes());
        let began = Instant::now();
        self.client.send_to(&entry, self.members[0]).expect("loopback");
        assert_eq!(receive(&self.client), Some((entry, self.members[0])));
        millis_since(began)
    }
}

impl Drop for PutFloor {
    fn drop(&mut self) {
        self.members.iter().for_each(|member| _ = self.client.send_to(&[], member).expect("loopback"));
    }
}

fn open_log(path: &Path) -> File {
    let log = File::options().write(true).create_new(true).open(path).expect("a new file");
    // In small writes: after a large one, the kernel would keep the file in large pieces, and write a whole one each time.
    let pages = LOG_ENTRIES * size_of::<Entry>() as u64 / 4096;
    (0..pages).for_each(|page| log.write_all_at(&[0; 4096], page * 4096).expect("space"));
    log.sync_all().expect("a disk");
    log
}

/// `None` for an empty datagram, which means the end.
fn receive(socket: &UdpSocket) -> Option<(Entry, SocketAddr)> {
    let mut entry = [0; size_of::<Entry>()];
    let (length, sender) = socket.recv_from(&mut entry).expect("a datagram");
    (length > 0).then_some((entry, sender))
}

fn store(log: &File, entry: &Entry) {
    let number = u64::from_le_bytes(*entry.first_chunk().expect("it is longer"));
    log.write_all_at(entry, number % LOG_ENTRIES * entry.len() as u64).expect("space");
    log.sync_data().expect("a disk");
}

fn lead(socket: &UdpSocket, log: &File, client: SocketAddr, followers: &[SocketAddr]) {
    let mut unanswered = None;
    while let Some((entry, sender)) = receive(socket) {
        if sender == client {
            followers.iter().for_each(|follower| _ = socket.send_to(&entry, follower).expect("loopback"));
            store(log, &entry);
            unanswered = Some(entry);
        } else if unanswered.take_if(|unanswered| *unanswered == entry).is_some() {
            socket.send_to(&entry, client).expect("loopback");
        }
    }
}

fn follow(socket: &UdpSocket, log: &File) {
    while let Some((entry, leader)) = receive(socket) {
        store(log, &entry);
        socket.send_to(&entry, leader).expect("loopback");
    }
}
