//! Turns bytes into text and back. Only a byte-order mark tells the encoding: nothing is guessed.

use std::borrow::Cow;
use std::io;
use std::string::FromUtf16Error;

/// The encoding of a file, by its byte-order mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextEncoding {
    /// Read as UTF-8.
    Unmarked,
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl TextEncoding {
    pub fn of(bytes: &[u8]) -> Self {
        let marked = [Self::Utf8, Self::Utf16Le, Self::Utf16Be];
        marked.into_iter().find(|encoding| bytes.starts_with(encoding.mark())).unwrap_or(Self::Unmarked)
    }

    pub const fn mark(self) -> &'static [u8] {
        match self {
            Self::Unmarked => b"",
            Self::Utf8 => b"\xef\xbb\xbf",
            Self::Utf16Le => b"\xff\xfe",
            Self::Utf16Be => b"\xfe\xff",
        }
    }

    pub const fn is_utf16(self) -> bool {
        matches!(self, Self::Utf16Le | Self::Utf16Be)
    }

    /// The reverse of [`decode`].
    ///
    /// # Panics
    /// The encoding is UTF-16, and the text is not UTF-8.
    pub fn encode(self, text: Vec<u8>) -> Vec<u8> {
        let units = || str::from_utf8(&text).expect("an edit of decoded UTF-16 stays UTF-8").encode_utf16();
        let body = match self {
            Self::Unmarked => return text,
            Self::Utf8 => text,
            Self::Utf16Le => units().flat_map(u16::to_le_bytes).collect(),
            Self::Utf16Be => units().flat_map(u16::to_be_bytes).collect(),
        };
        [self.mark(), &body].concat()
    }
}

/// The bytes after the byte-order mark, if there is one.
pub fn without_mark(bytes: &[u8]) -> &[u8] {
    &bytes[TextEncoding::of(bytes).mark().len()..]
}

/// The text without its byte-order mark. UTF-16 becomes UTF-8. All other bytes stay as they are, even if they are not
/// UTF-8, so that an edit can keep them.
///
/// # Errors
/// The mark announces UTF-16, but the rest is not.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, [u8]>, FromUtf16Error> {
    let body = without_mark(bytes);
    Ok(match TextEncoding::of(bytes) {
        TextEncoding::Unmarked | TextEncoding::Utf8 => body.into(),
        TextEncoding::Utf16Le => String::from_utf16le(body)?.into_bytes().into(),
        TextEncoding::Utf16Be => String::from_utf16be(body)?.into_bytes().into(),
    })
}

/// Like [`decode`], for a search that must not miss the intact parts of a file. Invalid bytes become U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    let body = without_mark(bytes);
    match TextEncoding::of(bytes) {
        TextEncoding::Unmarked | TextEncoding::Utf8 => String::from_utf8_lossy(body),
        TextEncoding::Utf16Le => String::from_utf16le_lossy(body).into(),
        TextEncoding::Utf16Be => String::from_utf16be_lossy(body).into(),
    }
}

/// Reads and decodes the whole input.
///
/// # Errors
/// It cannot be read, or it is neither UTF-8 nor UTF-16 with a byte-order mark.
pub fn read(mut reader: impl io::Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    let text = decode(&bytes).ok().and_then(|text| String::from_utf8(text.into_owned()).ok());
    text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_read_and_written_in_their_encoding() {
        let text = "ö\r\n😀";
        for bytes in [
            text.as_bytes(),
            b"\xef\xbb\xbf\xc3\xb6\r\n\xf0\x9f\x98\x80",
            b"\xff\xfe\xf6\0\r\0\n\0\x3d\xd8\x00\xde",
            b"\xfe\xff\0\xf6\0\r\0\n\xd8\x3d\xde\x00",
        ] {
            assert_eq!(decode(bytes).unwrap(), text.as_bytes());
            assert_eq!((&*decode_lossy(bytes), &*read(bytes).unwrap()), (text, text));
            assert_eq!(TextEncoding::of(bytes).encode(text.into()), bytes);
        }
    }

    #[test]
    fn nothing_is_guessed_without_a_mark() {
        for bytes in [&b""[..], b"a\0b\0\n\0", b"gr\xf6\xdfe\n", b"\xef\xbb"] {
            assert_eq!(decode(bytes).unwrap(), bytes);
            assert_eq!(TextEncoding::of(bytes).encode(bytes.into()), bytes);
        }
        assert!(read(&b"gr\xf6\xdfe\n"[..]).is_err());
    }

    #[test]
    fn damaged_utf16_is_refused_but_can_be_searched() {
        for bytes in [&b"\xff\xfea\0\n"[..], b"\xfe\xff\0a\xd8\0"] {
            assert!(decode(bytes).is_err() && read(bytes).is_err(), "{bytes:?}");
            assert_eq!(decode_lossy(bytes), "a\u{fffd}");
        }
    }
}
