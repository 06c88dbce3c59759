//! Turns the text of a file into UTF-8 lines and back, so that files with a byte-order mark and UTF-16 files can be
//! edited. Pure. All other encodings have their line ends and ASCII letters in the same places as UTF-8.

use std::borrow::Cow;

use mgmt_engine::resource::Fault;
use mgmt_host::system::files::UTF8_MARK;

const UTF16_LITTLE_MARK: &[u8] = b"\xff\xfe";
const UTF16_BIG_MARK: &[u8] = b"\xfe\xff";
/// How much of a file without a mark is checked for UTF-16.
const SAMPLE_BYTES: usize = 1024;

/// How the text of a file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TextEncoding {
    /// The byte-order mark at the beginning; may be empty.
    mark: &'static [u8],
    /// UTF-16 with the bytes of each unit in this order; else every byte stays as it is.
    utf16: Option<ByteOrder>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ByteOrder {
    Little,
    Big,
}

impl TextEncoding {
    pub(super) fn detect(text: &[u8]) -> Self {
        let (mark, utf16) = if text.starts_with(UTF8_MARK) {
            (UTF8_MARK, None)
        } else if text.starts_with(UTF16_LITTLE_MARK) {
            (UTF16_LITTLE_MARK, Some(ByteOrder::Little))
        } else if text.starts_with(UTF16_BIG_MARK) {
            (UTF16_BIG_MARK, Some(ByteOrder::Big))
        } else {
            (&[][..], utf16_without_mark(text))
        };
        Self { mark, utf16 }
    }

    /// The text without its byte-order mark.
    pub(super) fn decode<'a>(self, text: &'a [u8]) -> Result<Cow<'a, [u8]>, Fault> {
        let text = text.strip_prefix(self.mark).unwrap_or(text);
        let decoded = match self.utf16 {
            None => Cow::Borrowed(text),
            Some(order) => {
                let text = match order {
                    ByteOrder::Little => String::from_utf16le(text),
                    ByteOrder::Big => String::from_utf16be(text),
                };
                let text = text.ok().filter(|text| !text.contains('\0'));
                Cow::Owned(
                    text.ok_or_else(|| Fault::new("it looks like UTF-16, but is not valid UTF-16"))?.into_bytes(),
                )
            }
        };
        // The last line may end with a carriage return and without a line feed.
        if !decoded.contains(&b'\n') && decoded.split_last().is_some_and(|(_, rest)| rest.contains(&b'\r')) {
            return Err(Fault::new("its lines end with a carriage return only. Convert it, for example with mac2unix"));
        }
        Ok(decoded)
    }

    /// The bytes of the file for a text.
    pub(super) fn encode(self, text: Vec<u8>) -> Vec<u8> {
        let body = match self.utf16 {
            None if self.mark.is_empty() => return text,
            None => text,
            Some(order) => {
                let text = String::from_utf8(text).expect("decoded text and the lines of a graph file are valid");
                let bytes = text.encode_utf16().flat_map(|unit| match order {
                    ByteOrder::Little => unit.to_le_bytes(),
                    ByteOrder::Big => unit.to_be_bytes(),
                });
                bytes.collect()
            }
        };
        [self.mark, &body].concat()
    }
}

/// Fails if `text` is not UTF-8, and `concerns_edit` accepts it when it is read as Latin-1. An edit compares bytes, so it
/// would overlook such text.
pub(super) fn refuse_latin1(text: &[u8], concerns_edit: impl FnOnce(&[u8]) -> bool) -> Result<(), Fault> {
    if str::from_utf8(text).is_ok() {
        return Ok(());
    }
    let mut converted = String::new();
    for chunk in text.utf8_chunks() {
        converted.push_str(chunk.valid());
        converted.extend(chunk.invalid().iter().copied().map(char::from));
    }
    if concerns_edit(converted.as_bytes()) {
        return Err(Fault::new(
            "the file has text that this resource looks for in Latin-1, but mgmt edits in UTF-8. If the whole file \
             is Latin-1, convert it with `iconv -f latin1 -t utf-8`. Otherwise, correct that text by hand. You can also \
             manage the whole file with `file` and `source`",
        ));
    }
    Ok(())
}

/// Recognises UTF-16 without a mark: in most units one byte is zero, and it is almost always the same one.
fn utf16_without_mark(text: &[u8]) -> Option<ByteOrder> {
    let sample = &text[..text.len().min(SAMPLE_BYTES)];
    let (units, _) = sample.as_chunks::<2>();
    let count = units.len();
    let first = units.iter().filter(|[first, _]| *first == 0).count();
    let last = units.iter().filter(|[_, last]| *last == 0).count();
    match first.min(last) * 10 <= count && first.max(last) * 2 > count {
        true if last > first => Some(ByteOrder::Little),
        true => Some(ByteOrder::Big),
        false => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_read_and_written_in_their_encoding() {
        let text = "port=80\r\nname=größe 😀\r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [UTF8_MARK, text.as_bytes()].concat(),
            [UTF16_LITTLE_MARK, &little].concat(),
            [UTF16_BIG_MARK, &big].concat(),
            little,
            big,
        ] {
            let encoding = TextEncoding::detect(&bytes);
            assert_eq!(encoding.decode(&bytes).unwrap(), text.as_bytes(), "{encoding:?}");
            assert_eq!(encoding.encode(text.into()), bytes, "{encoding:?}");
        }
    }

    #[test]
    fn other_bytes_stay_as_they_are() {
        for bytes in [&b""[..], b"\0", b"\0\0\0\0", b"gr\xf6\xdfe\n", b"a\0b\n", b"x\r", b"a\rb\n"] {
            let encoding = TextEncoding::detect(bytes);
            assert_eq!(encoding.encode(encoding.decode(bytes).unwrap().into_owned()), bytes);
        }
    }

    #[test]
    fn texts_that_would_be_damaged_are_refused() {
        for bytes in [&b"\xff\xfe\0\0a\0\0\0"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8a\0", b"a\rb\r", b"a\rb"] {
            assert!(TextEncoding::detect(bytes).decode(bytes).is_err(), "{bytes:?}");
        }
    }
}
