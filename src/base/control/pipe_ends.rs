//! Passes the standard input and output of a client to the agent, which then uses them without the client in between.
//!
//! Only pipes without a name are passed. The client opens them again, so that other processes with the same pipes do
//! not get the non-blocking mode of the agent.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};

use rustix::fs::{Mode, OFlags};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use tokio::io::Interest;

/// Size of the control message with two descriptors.
const MESSAGE_BYTES: usize = rustix::cmsg_space!(ScmRights(2));

/// The input and the output of a client.
#[derive(Debug)]
pub struct PipeEnds {
    /// The end that requests are read from.
    pub input: OwnedFd,
    /// The end that answers are written to.
    pub output: OwnedFd,
}

impl PipeEnds {
    /// Opens the standard input and output of this process again.
    ///
    /// # Errors
    /// One of them is not a pipe without a name, or cannot be opened.
    pub fn of_this_process() -> io::Result<Self> {
        let reopen = |path: &str, access: OFlags| {
            // A named pipe that is opened after its writer has gone never reports its end.
            if !std::fs::read_link(path)?.as_os_str().as_encoded_bytes().starts_with(b"pipe:") {
                return Err(io::Error::other("not a pipe"));
            }
            Ok(rustix::fs::open(path, access | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?)
        };
        Ok(Self {
            input: reopen("/proc/self/fd/0", OFlags::RDONLY)?,
            output: reopen("/proc/self/fd/1", OFlags::WRONLY)?,
        })
    }

    /// Sends both ends, with one byte of data.
    ///
    /// # Errors
    /// The connection broke, or the system does not allow it.
    pub fn send(self, socket: &std::os::unix::net::UnixStream) -> io::Result<()> {
        let (ends, mut space) = ([self.input.as_fd(), self.output.as_fd()], [MaybeUninit::uninit(); MESSAGE_BYTES]);
        let mut message = SendAncillaryBuffer::new(&mut space);
        assert!(message.push(SendAncillaryMessage::ScmRights(&ends)), "the buffer has room for two descriptors");
        rustix::net::sendmsg(socket, &[IoSlice::new(b"\n")], &mut message, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    /// Receives what [`PipeEnds::send`] has sent.
    ///
    /// # Errors
    /// The connection broke, or the descriptors are missing. A security module or the limit on open files can drop them.
    pub async fn receive(socket: &tokio::net::UnixStream) -> io::Result<Self> {
        let receive = || {
            let (mut byte, mut space) = ([0], [MaybeUninit::uninit(); MESSAGE_BYTES]);
            let mut messages = RecvAncillaryBuffer::new(&mut space);
            rustix::net::recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut messages, RecvFlags::CMSG_CLOEXEC)?;
            let mut ends = Vec::new();
            for message in messages.drain() {
                if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                    ends.extend(descriptors);
                }
            }
            Ok(ends)
        };
        let ends = <[OwnedFd; 2]>::try_from(socket.async_io(Interest::READABLE, receive).await?);
        let [input, output] = ends.map_err(|_| io::Error::other("the client has not passed two descriptors"))?;
        Ok(Self { input, output })
    }
}
