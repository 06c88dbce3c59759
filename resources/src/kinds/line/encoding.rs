//! Refuses the files that an edit would misread or damage. Pure.
//!
//! An edit compares and writes UTF-8. Other 8-bit encodings have their line ends and ASCII letters in the same places, so
//! an edit in ASCII alone is safe in them too.

use std::borrow::Cow;

use mgmt_engine::resource::Fault;
use mgmt_host::system::text;

/// The text of a file, to be edited by lines.
pub(super) fn editable_text(file: &[u8]) -> Result<Cow<'_, [u8]>, Fault> {
    let text = text::decode(file).map_err(|_| {
        Fault::new(
            "the file begins with the byte-order mark of UTF-16, but is not valid UTF-16. Repair it in an editor",
        )
    })?;
    if text.contains(&0) {
        let number = 1 + text.iter().take_while(|byte| **byte != 0).filter(|byte| **byte == b'\n').count();
        return Err(Fault::new(format!(
            "line {number} has a NUL byte, so the file is binary, damaged, or UTF-16 without a byte-order mark. Remove \
             the NUL bytes, or convert the file, for example with `iconv -f utf-16le -t utf-8`"
        )));
    }
    // The last line may end with a carriage return and without a line feed.
    if !text.contains(&b'\n') && text.split_last().is_some_and(|(_, rest)| rest.contains(&b'\r')) {
        return Err(Fault::new("its lines end with a carriage return only. Convert it, for example with mac2unix"));
    }
    Ok(text)
}

/// For an edit that is not in ASCII alone: in another encoding, it would overlook its text, or mix two encodings.
pub(crate) fn require_utf8<'a>(mut lines: impl Iterator<Item = &'a [u8]>) -> Result<(), Fault> {
    let Some(index) = lines.position(|line| str::from_utf8(line).is_err()) else { return Ok(()) };
    Err(Fault::new(format!(
        "line {} is not UTF-8, so mgmt cannot find or write this resource's non-ASCII text. Correct that line, or convert \
         the whole file, for example with `iconv -f latin1 -t utf-8`. To keep the encoding, manage the file with `file` \
         and `source`",
        index + 1
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_bytes_stay_as_they_are() {
        for bytes in [&b""[..], b"gr\xf6\xdfe\n", b"x\r", b"a\rb\n"] {
            assert_eq!(editable_text(bytes).unwrap(), bytes);
        }
    }

    #[test]
    fn texts_that_would_be_damaged_are_refused() {
        for (bytes, cause) in [
            (&b"a\n\0\0\0\nb\n"[..], "line 2 has a NUL byte"),
            (b"a\0\n\0", "line 1 has a NUL byte"),
            (b"\xff\xfe\0\0a\0\0\0", "line 1 has a NUL byte"),
            (b"\xff\xfea", "not valid UTF-16"),
            (b"\xff\xfe\x00\xd8a\0", "not valid UTF-16"),
            (b"a\rb\r", "carriage return only"),
            (b"a\rb", "carriage return only"),
        ] {
            assert!(editable_text(bytes).unwrap_err().to_string().contains(cause), "{bytes:?}");
        }
    }
}
