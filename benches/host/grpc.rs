//! A blocking gRPC client for one call at a time: as much of HTTP/2 and protobuf as small messages to etcd need.
//!
//! It does not decode the server's headers: a call has failed if it ends without a message. It ignores the server's
//! flow control, because one small request never fills a window.

use std::io::{self, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use crate::tools::STEP_TIME_MAX;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// The first index of HPACK's dynamic table, which is that of its newest entry.
const DYNAMIC_TABLE_START: usize = 62;
/// A message starts with a flag for compression and its length.
const MESSAGE_PREFIX_BYTES: usize = 5;

pub(crate) struct GrpcConnection {
    socket: BufReader<TcpStream>,
    /// The stream of the current call.
    stream: u32,
    /// The headers in the server's dynamic table, oldest first. They are too few to fill it.
    indexed: Vec<(&'static str, &'static str)>,
    received: Vec<u8>,
}

impl GrpcConnection {
    pub(crate) fn open(address: &str) -> io::Result<Self> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(STEP_TIME_MAX))?;
        // Both windows are so large that they never need an update. Setting 4 is the window of each stream.
        let window = (1_u32 << 30).to_be_bytes();
        let settings = frame(SETTINGS, 0, 0, &[&[0, 4], &window[..]].concat());
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        socket.write_all(&[preface, settings, frame(WINDOW_UPDATE, 0, 0, &window)].concat())?;
        Ok(Self { socket: BufReader::new(socket), stream: 0, indexed: Vec::new(), received: Vec::new() })
    }

    /// Starts a call with its only request. `timeout` has gRPC's format: `100m`. A stream stays open for answers.
    pub(crate) fn send(&mut self, path: &'static str, timeout: Option<&'static str>, is_stream: bool, request: &[u8]) {
        self.stream = (self.stream + 1) | 1;
        self.received.clear();
        // These two bytes are `:method POST` and `:scheme http` in the static table.
        let mut block = vec![0x83, 0x86];
        let headers =
            [(":path", path), (":authority", "localhost"), ("content-type", "application/grpc"), ("te", "trailers")];
        for header in headers.into_iter().chain(timeout.map(|timeout| ("grpc-timeout", timeout))) {
            self.encode_header(header, &mut block);
        }
        let message = [&[0], &u32::try_from(request.len()).expect("it is small").to_be_bytes()[..], request].concat();
        let data = frame(DATA, if is_stream { 0 } else { END_STREAM }, self.stream, &message);
        let frames = [frame(HEADERS, END_HEADERS, self.stream, &block), data].concat();
        self.socket.get_mut().write_all(&frames).expect("the server reads");
    }

    fn encode_header(&mut self, header: (&'static str, &'static str), block: &mut Vec<u8>) {
        if let Some(age) = self.indexed.iter().rev().position(|known| *known == header) {
            block.push(0x80 | short_length(DYNAMIC_TABLE_START + age));
            return;
        }
        self.indexed.push(header);
        block.push(0x40);
        for text in [header.0, header.1] {
            block.push(short_length(text.len()));
            block.extend(text.as_bytes());
        }
    }

    /// The next message of the current call; `None` at the end of the call.
    pub(crate) fn receive(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some([_, length @ ..]) = self.received.first_chunk::<MESSAGE_PREFIX_BYTES>() {
                let end = MESSAGE_PREFIX_BYTES + u32::from_be_bytes(*length) as usize;
                if self.received.len() >= end {
                    return Some(self.received.drain(..end).skip(MESSAGE_PREFIX_BYTES).collect());
                }
            }
            if !self.handle_frame().expect("the server answers") {
                return None;
            }
        }
    }

    /// Reads one frame. Returns false if it ends the current call.
    fn handle_frame(&mut self) -> io::Result<bool> {
        let mut head = [0; 9];
        self.socket.read_exact(&mut head)?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        self.socket.read_exact(&mut payload)?;
        let is_current = u32::from_be_bytes(stream) == self.stream;
        match kind {
            DATA if is_current => self.received.extend(payload),
            HEADERS if is_current && flags & END_STREAM != 0 => return Ok(false),
            RST_STREAM if is_current => return Ok(false),
            SETTINGS if flags & ACK == 0 => self.socket.get_mut().write_all(&frame(SETTINGS, ACK, 0, &[]))?,
            PING if flags & ACK == 0 => self.socket.get_mut().write_all(&frame(PING, ACK, 0, &payload))?,
            GOAWAY => return Err(io::Error::other(format!("it closes the connection: {payload:?}"))),
            _ => {}
        }
        Ok(true)
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("it is small").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A number that takes one byte in HPACK and in protobuf.
fn short_length(length: usize) -> u8 {
    u8::try_from(length).ok().filter(|length| *length < 127).expect("it is below 127")
}

/// A protobuf field with bytes or a message.
pub(crate) fn encode_field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, short_length(bytes.len())], bytes].concat()
}

/// The bytes of the field that these numbers lead to, through nested messages. An integer stays encoded.
pub(crate) fn find_field<'a>(mut message: &'a [u8], path: &[usize]) -> Option<&'a [u8]> {
    let Some((wanted, inner)) = path.split_first() else { return Some(message) };
    while !message.is_empty() {
        let tag = decode_varint(split_varint(&mut message)?);
        let mut value = split_varint(&mut message)?;
        match tag & 7 {
            0 => {}
            2 => value = message.split_off(..decode_varint(value))?,
            other => panic!("etcd does not use the wire type {other}"),
        }
        if tag >> 3 == *wanted {
            return find_field(value, inner);
        }
    }
    None
}

fn split_varint<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    bytes.split_off(..=bytes.iter().position(|byte| byte & 0x80 == 0)?)
}

fn decode_varint(bytes: &[u8]) -> usize {
    bytes.iter().rev().fold(0, |number, byte| number << 7 | usize::from(byte & 0x7f))
}
