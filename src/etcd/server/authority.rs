//! Overwrites the header `:authority` of HTTP/2 requests as they arrive, because the library for HTTP/2 resets a call
//! whose authority is no host name. Go's client 3.5.0, as in CoreDNS 1.8, sends `#initially=[ENDPOINTS]` there.
//!
//! No length changes. The new text is no longer than the old one, so the table of HPACK keeps each entry that the client
//! can refer to. A block of headers in a form that such clients do not send stays as it is.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

/// The first bytes of a connection in HTTP/2.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x28;
/// The flag of a text in Huffman code, and of a further byte of a number.
const HIGH_BIT: u8 = 0x80;

pub(super) fn blanked(stream: TcpStream) -> impl AsyncRead + AsyncWrite + Unpin + Send {
    let (reader, writer) = stream.into_split();
    tokio::io::join(BlankingReader(reader, Place::Preface(0)), writer)
}

/// The bytes of a connection as the library for HTTP gets them, if they arrive in pieces of this size. For fuzzing.
#[must_use]
pub fn passed(mut bytes: Vec<u8>, piece_bytes: usize) -> Vec<u8> {
    let mut place = Place::Preface(0);
    bytes.chunks_mut(piece_bytes).for_each(|piece| place.pass(piece));
    bytes
}

struct BlankingReader(OwnedReadHalf, Place);

impl AsyncRead for BlankingReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        self.1.pass(&mut buffer.filled_mut()[start..]);
        Poll::Ready(Ok(()))
    }
}

/// The meaning of the next byte of a connection.
#[derive(Debug, Clone, Copy)]
enum Place {
    Preface(usize),
    Http1,
    FrameHead([u8; 9], usize),
    /// With the number of bytes that are left.
    Payload(usize, Field),
}

/// The meaning of the next byte of a frame.
#[derive(Debug, Clone, Copy)]
enum Field {
    Start,
    RestOfNumber,
    Length,
    Value(u8),
    AuthorityLength,
    Authority(u8),
    Untouched,
}

impl Place {
    fn pass(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let used;
            (*self, used) = match *self {
                Self::Http1 => return,
                Self::Preface(at) if at == PREFACE.len() => (Self::FrameHead([0; 9], 0), 0),
                Self::Preface(at) => (if bytes[0] == PREFACE[at] { Self::Preface(at + 1) } else { Self::Http1 }, 1),
                Self::FrameHead([a, b, c, kind, flags, ..], 9) => {
                    let field = if kind == HEADERS && flags & PADDED_OR_PRIORITY == 0 {
                        Field::Start
                    } else {
                        Field::Untouched
                    };
                    (Self::Payload(u32::from_be_bytes([0, a, b, c]) as usize, field), 0)
                }
                Self::FrameHead(mut head, at) => {
                    head[at] = bytes[0];
                    (Self::FrameHead(head, at + 1), 1)
                }
                Self::Payload(0, _) => (Self::FrameHead([0; 9], 0), 0),
                Self::Payload(left, Field::Untouched) => {
                    (Self::Payload(left.saturating_sub(bytes.len()), Field::Untouched), left.min(bytes.len()))
                }
                Self::Payload(left, field) => (Self::Payload(left - 1, field.pass(&mut bytes[0], left - 1)), 1),
            };
            bytes = &mut bytes[used..];
        }
    }
}

impl Field {
    /// See RFC 7541, 6. The names 1 to 7 of its static table are those of the pseudo-headers, which come first.
    fn pass(self, byte: &mut u8, frame_left: usize) -> Self {
        let length = *byte & !HIGH_BIT;
        let is_short = (1..127).contains(&length) && usize::from(length) <= frame_left;
        match (self, *byte) {
            (Self::Start, 0xff | 0x3f) | (Self::RestOfNumber, HIGH_BIT..) => Self::RestOfNumber,
            (Self::Start, 0x20..0x3f | HIGH_BIT..0xff) | (Self::RestOfNumber | Self::Value(1), _) => Self::Start,
            (Self::Start, 0x01 | 0x41) => Self::AuthorityLength,
            (Self::Start, 0x02..=0x07 | 0x42..=0x47) => Self::Length,
            (Self::Length, _) if is_short => Self::Value(length),
            (Self::Value(left), _) => Self::Value(left - 1),
            (Self::AuthorityLength, _) if is_short => {
                *byte = length;
                Self::Authority(length)
            }
            (Self::Authority(left @ 1..), _) => {
                *byte = b'x';
                Self::Authority(left - 1)
            }
            _ => Self::Untouched,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(authority: &[u8]) -> Vec<u8> {
        let frame = |kind, payload: &[u8]| [&[0, 0, payload.len() as u8, kind, 4, 0, 0, 0, 1], payload].concat();
        let headers = frame(HEADERS, &[b"\x83\xff\x41\x45\x03\x41\x01a\x41", authority, b"\x5f\x01b"].concat());
        [PREFACE, &frame(4, b""), &headers, &frame(0, b"\x41\x04data"), &headers].concat()
    }

    #[test]
    fn only_the_authority_changes_however_the_bytes_arrive() {
        let sent = connection(b"\x83\xff\xa3\x55");
        assert!((1..=sent.len()).all(|piece| passed(sent.clone(), piece) == connection(b"\x03xxx")));
        assert_eq!(passed(sent[1..].to_vec(), 7), sent[1..], "it is no HTTP/2");
        for (at, byte) in (0..sent.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut damaged = sent.clone();
            damaged[at] = byte;
            assert_eq!(passed(damaged.clone(), 1), passed(damaged, 50));
        }
    }
}
