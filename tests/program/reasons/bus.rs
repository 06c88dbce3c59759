//! Just enough of D-Bus and systemd to say that the host shuts down.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

/// Answers with the text in the file `state` as the `SystemState`.
pub(super) fn serve(socket: &Path, state: PathBuf) {
    let listener = UnixListener::bind(socket).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let state = state.clone();
            std::thread::spawn(move || answer(&stream, &state));
        }
    });
}

fn answer(mut stream: &UnixStream, state: &Path) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    for line in reader.by_ref().lines() {
        match &*line? {
            "BEGIN" => break,
            "NEGOTIATE_UNIX_FD" => write!(stream, "AGREE_UNIX_FD\r\n")?,
            _ => write!(stream, "OK {:032}\r\n", 1)?,
        }
    }
    let number = |value: usize| u32::try_from(value).unwrap().to_ne_bytes();
    let string = |text: &[u8]| [&number(text.len()), text, b"\0"].concat();
    loop {
        let mut header = [0; 16];
        reader.read_exact(&mut header)?;
        let length = |at: usize| u32::from_ne_bytes(header[at..at + 4].try_into().unwrap()) as usize;
        let mut call = vec![0; length(12).next_multiple_of(8) + length(4)];
        reader.read_exact(&mut call)?;
        let (signature, body) = match String::from_utf8_lossy(&call) {
            call if call.contains("SystemState") => {
                (b'v', [&b"\x01s\0\0"[..], &string(&std::fs::read(state)?)].concat())
            }
            call if call.contains("Hello") || call.contains("GetNameOwner") => (b's', string(b":1.1")),
            call if call.contains("NameHasOwner") => (b'b', number(1).to_vec()),
            _ => (0, Vec::new()),
        };
        // The fields of a reply: the serial number of its call, and the signature of its body.
        let serial = &header[8..12];
        let mut fields = [b"\x05\x01u\0", serial].concat();
        if !body.is_empty() {
            fields.extend([8, 1, b'g', 0, 1, signature, 0]);
        }
        let mut reply = [&[header[0], 2, 0, 1], &number(body.len()), serial, &number(fields.len()), &fields].concat();
        reply.resize(reply.len().next_multiple_of(8), 0);
        stream.write_all(&[reply, body].concat())?;
    }
}
