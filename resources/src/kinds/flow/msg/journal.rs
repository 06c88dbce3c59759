//! Sends one message over a local datagram socket, in journald's native protocol or in syslog format.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use mgmt_host::system::systemd::journal::push_field;
use rustix::io::Errno;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

/// The time limit for sending. A daemon that takes no message for this long is broken.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest length to which a body that does not fit is cut. It is halved each time.
const BODY_BYTES_MIN: usize = 256;
/// The syslog facility `daemon`.
const FACILITY: u8 = 3;

/// A message to send.
#[derive(Debug)]
pub(super) struct LogMessage<'a> {
    pub(super) name: &'a str,
    pub(super) body: &'a str,
    pub(super) priority: u8,
    pub(super) fields: &'a BTreeMap<String, String>,
}

pub(super) async fn send_to_journald(socket: &Path, message: &LogMessage<'_>) -> io::Result<()> {
    send_truncated(socket, message.body, |body| encode_journald(message, body)).await
}

/// Sends a message to a syslog daemon.
pub(super) async fn send_to_syslog(socket: &Path, message: &LogMessage<'_>) -> io::Result<()> {
    send_truncated(socket, message.body, |body| encode_syslog(message.priority, body)).await
}

/// Sends the body. If it is too long for the socket, sends its beginning with a note that it was cut.
async fn send_truncated(socket: &Path, body: &str, encode: impl Fn(&str) -> Vec<u8>) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    let mut kept = body;
    loop {
        let cut_bytes = body.len() - kept.len();
        let datagram =
            if cut_bytes == 0 { encode(kept) } else { encode(&format!("{kept}… ({cut_bytes} bytes were cut)")) };
        let sent = timeout(SEND_TIMEOUT, sender.send_to(&datagram, socket)).await;
        match sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(_) => return Ok(()),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::MSGSIZE) && kept.len() > BODY_BYTES_MIN => {
                kept = &kept[..kept.floor_char_boundary(kept.len() / 2)];
            }
            Err(error) => return Err(error),
        }
    }
}

fn encode_journald(message: &LogMessage<'_>, body: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(body.len() + 256);
    push_field(&mut out, "MESSAGE", body);
    push_field(&mut out, "PRIORITY", &message.priority.to_string());
    push_field(&mut out, "SYSLOG_IDENTIFIER", "mgmt");
    push_field(&mut out, "MGMT_NAME", message.name);
    message.fields.iter().for_each(|(key, value)| push_field(&mut out, key, value));
    out
}

/// Encodes a message in the format of RFC 3164 without a time, which daemons add themselves for local messages.
fn encode_syslog(priority: u8, body: &str) -> Vec<u8> {
    format!("<{}>mgmt[{}]: {}", FACILITY * 8 + priority, std::process::id(), one_line(body)).into_bytes()
}

/// Turns a body into one line without control characters. Messages may come from other hosts, and may be shown on a
/// terminal.
pub(super) fn one_line(body: &str) -> String {
    let mut line = String::with_capacity(body.len());
    for c in body.trim_end_matches('\n').chars() {
        match c {
            '\n' => line.push(' '),
            '\t' => line.push(c),
            c if c.is_control() => line.extend(c.escape_default()),
            c => line.push(c),
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_a_body_are_escaped() {
        assert_eq!(one_line("a\tb\nroot: \u{1b}[2Jc\u{9b}\r\n"), "a\tb root: \\u{1b}[2Jc\\u{9b}\\r");
    }

    fn receiver() -> (tempfile::TempDir, std::path::PathBuf, UnixDatagram) {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let receiver = UnixDatagram::bind(&socket).unwrap();
        (directory, socket, receiver)
    }

    async fn received(receiver: &UnixDatagram) -> Vec<u8> {
        let mut buffer = vec![0; 1 << 20];
        let length = receiver.recv(&mut buffer).await.unwrap();
        buffer.truncate(length);
        buffer
    }

    #[tokio::test]
    async fn journald_gets_fields_and_lines() {
        let (_directory, socket, receiver) = receiver();
        let fields = BTreeMap::from([("UNIT".to_owned(), "a\nb".to_owned())]);
        let message = LogMessage { name: "hello", body: "one line", priority: 4, fields: &fields };
        send_to_journald(&socket, &message).await.unwrap();
        let expected = b"MESSAGE=one line\nPRIORITY=4\nSYSLOG_IDENTIFIER=mgmt\nMGMT_NAME=hello\n\
            UNIT\n\x03\0\0\0\0\0\0\0a\nb\n";
        assert_eq!(received(&receiver).await, expected);
    }

    #[tokio::test]
    async fn syslog_gets_one_line() {
        let (_directory, socket, receiver) = receiver();
        let message = LogMessage { name: "hello", body: "two\nlines\n", priority: 5, fields: &BTreeMap::new() };
        send_to_syslog(&socket, &message).await.unwrap();
        let expected = format!("<29>mgmt[{}]: two lines", std::process::id());
        assert_eq!(String::from_utf8(received(&receiver).await).unwrap(), expected);
    }

    #[tokio::test]
    async fn a_body_that_is_too_long_is_cut_with_a_note() {
        let (_directory, socket, receiver) = receiver();
        let body = "é".repeat(1 << 20);
        let message = LogMessage { name: "hello", body: &body, priority: 5, fields: &BTreeMap::new() };
        send_to_journald(&socket, &message).await.unwrap();
        let text = String::from_utf8(received(&receiver).await).unwrap();
        assert!(text.lines().next().unwrap().ends_with(" bytes were cut)"));
    }
}
