//! Decodes compressed streams that consist of several parts: the members of a gzip file, and the frames of a zstd file.
//!
//! Zeros between and after the parts are padding, as tapes and some mirrors add it.

use std::io::{self, BufRead, Read};

use flate2::bufread::GzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// How much decoded zstd data is kept in memory. `zstd --long` needs half of it, `zstd --long=31` eight times as much.
const ZSTD_MEMORY_BYTES_MAX: u64 = 256 << 20;
/// The size of the largest block in a zstd frame.
const ZSTD_BLOCK_BYTES_MAX: u64 = 128 << 10;

/// Decodes a gzip file.
pub(super) struct GzipReader<R: BufRead> {
    member: Option<GzDecoder<R>>,
    source: Option<R>,
}

impl<R: BufRead> GzipReader<R> {
    pub(super) const fn new(source: R) -> Self {
        Self { member: None, source: Some(source) }
    }
}

impl<R: BufRead> Read for GzipReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(member) = &mut self.member {
                let count = member.read(buffer)?;
                if count > 0 || buffer.is_empty() {
                    return Ok(count);
                }
            }
            if let Some(member) = self.member.take() {
                self.source = Some(member.into_inner());
            }
            let Some(mut source) = self.source.take() else { return Ok(0) };
            if skip_zeros(&mut source)? {
                return Ok(0);
            }
            self.member = Some(GzDecoder::new(source));
        }
    }
}

/// Decodes a zstd file.
pub(super) struct ZstdReader<R: BufRead> {
    frame: Option<ZstdFrame>,
    source: R,
}

/// A frame that is being decoded. Its decoder returns data only when more than a whole window was decoded.
struct ZstdFrame {
    decoder: FrameDecoder,
    /// The window does not fit into the allowed memory. Then the whole frame has to fit.
    has_huge_window: bool,
}

impl<R: BufRead> ZstdReader<R> {
    pub(super) const fn new(source: R) -> Self {
        Self { frame: None, source }
    }

    /// Starts the next frame, and skips those that contain no data; `None` at the end of the file.
    fn next_frame(&mut self) -> io::Result<Option<ZstdFrame>> {
        while !skip_zeros(&mut self.source)? {
            let mut header = HeaderCopy { source: &mut self.source, bytes: Vec::new() };
            let mut decoder = FrameDecoder::new();
            // A small frame may declare a huge window. `ZstdFrame::decode` limits the memory that is really used.
            decoder.set_max_window_size(u64::MAX);
            match decoder.init(&mut header) {
                Ok(()) => {
                    let has_huge_window = window_bytes(&header.bytes) > ZSTD_MEMORY_BYTES_MAX;
                    return Ok(Some(ZstdFrame { decoder, has_huge_window }));
                }
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                    io::copy(&mut self.source.by_ref().take(length.into()), &mut io::sink())?;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(None)
    }
}

impl ZstdFrame {
    /// Decodes until there is something to read, or until the frame ends.
    fn decode(&mut self, source: &mut impl Read) -> io::Result<()> {
        while self.decoder.can_collect() == 0 && !self.decoder.is_finished() {
            if self.has_huge_window
                && self.decoder.blocks_decoded() as u64 * ZSTD_BLOCK_BYTES_MAX > ZSTD_MEMORY_BYTES_MAX
            {
                let limit = ZSTD_MEMORY_BYTES_MAX >> 20;
                let why = format!("zstd: it needs more than {limit} MiB of memory. Compress it with --long=28 or less");
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            self.decoder.decode_blocks(&mut *source, BlockDecodingStrategy::UptoBlocks(1)).map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl<R: BufRead> Read for ZstdReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(frame) = &mut self.frame {
                frame.decode(&mut self.source)?;
                let count = frame.decoder.read(buffer)?;
                if count > 0 || buffer.is_empty() {
                    return Ok(count);
                }
                let stored_checksum = frame.decoder.get_checksum_from_data();
                if stored_checksum.is_some() && stored_checksum != frame.decoder.get_calculated_checksum() {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "zstd: the checksum is wrong"));
                }
            }
            self.frame = self.next_frame()?;
            if self.frame.is_none() {
                return Ok(0);
            }
        }
    }
}

/// Remembers the bytes of a frame header while it is read.
struct HeaderCopy<'a, R> {
    source: &'a mut R,
    bytes: Vec<u8>,
}

impl<R: Read> Read for HeaderCopy<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.bytes.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}

/// The size of the window in a frame header. A frame in a single segment has none: all of it is kept in memory.
fn window_bytes(header: &[u8]) -> u64 {
    let (Some(descriptor), Some(window)) = (header.get(4), header.get(5)) else { return u64::MAX };
    if descriptor & 0x20 != 0 {
        return u64::MAX;
    }
    let base = 1_u64 << (10 + (window >> 3));
    base + base / 8 * u64::from(window & 7)
}

/// Skips zeros. Returns whether the stream ends after them.
fn skip_zeros(source: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let bytes = source.fill_buf()?;
        if bytes.is_empty() {
            return Ok(true);
        }
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        let found_more = zeros < bytes.len();
        source.consume(zeros);
        if found_more {
            return Ok(false);
        }
    }
}
