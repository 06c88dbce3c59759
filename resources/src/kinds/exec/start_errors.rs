//! Explains why a program could not be started. The kernel's own error hides that a script's interpreter is missing.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// How much the kernel reads of a script to find its interpreter.
const HEADER_BYTES: u64 = 256;

/// The reason why `program` could not be started, with the remedy where there is one.
pub(super) fn explain_start_error(program: &Path, error: &io::Error) -> String {
    let header = read_header(program);
    match error.raw_os_error() {
        Some(libc::ENOENT) => {}
        Some(libc::ENOEXEC) if !header.starts_with(b"#!") && !header.starts_with(b"\x7fELF") => {
            return "it is neither a binary nor a script with a shebang line: begin it with `#!/bin/sh`".to_owned();
        }
        _ => return error.to_string(),
    }
    if let Some(reason) = explain_line_ends(program) {
        return reason;
    }
    if header.starts_with(b"\x7fELF") {
        return "its dynamic loader does not exist: it was built for another distribution".to_owned();
    }
    match interpreter(&header) {
        Some(interpreter) => format!("its interpreter {interpreter} does not exist"),
        None => error.to_string(),
    }
}

/// Says that the script's lines end with CR LF, if they do. The CR then belongs to the name of the interpreter, or to its
/// last argument.
pub(super) fn explain_line_ends(script: &Path) -> Option<String> {
    let header = read_header(script);
    let line = header.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    line.ends_with(b"\r").then(|| {
        format!(r"its lines end with CR LF, as on Windows: convert it with `sed -i 's/\r$//' {}`", script.display())
    })
}

fn interpreter(header: &[u8]) -> Option<String> {
    let line = header.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    String::from_utf8_lossy(line).split_whitespace().next().map(str::to_owned)
}

/// The first bytes of a file; empty if it cannot be read. The error of the start is reported in any case.
fn read_header(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    let is_file = path.metadata().is_ok_and(|metadata| metadata.is_file());
    if is_file && File::open(path).and_then(|file| file.take(HEADER_BYTES).read_to_end(&mut bytes)).is_err() {
        bytes.clear();
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_a_failed_start_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let reason = |text: &str, code: i32| {
            let path = directory.path().join("s");
            std::fs::write(&path, text).unwrap();
            explain_start_error(&path, &io::Error::from_raw_os_error(code))
        };
        assert!(reason("#!/bin/sh\r\necho a\r\n", libc::ENOENT).contains("end with CR LF"));
        assert_eq!(reason("#!/no/such -e\n", libc::ENOENT), "its interpreter /no/such does not exist");
        assert!(reason("\x7fELF", libc::ENOENT).contains("dynamic loader"));
        assert!(reason("echo a\n", libc::ENOEXEC).contains("begin it with `#!/bin/sh`"));
        assert!(reason("#!/bin/sh\n", libc::EACCES).contains("ermission denied"));
    }
}
