//! Files in UTF-16, as PowerShell and spreadsheets save them. The readers of rows take only UTF-8.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, Write};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// The byte order mark of UTF-32, which begins with that of UTF-16.
const UTF_32_MARK: &[u8] = b"\xFF\xFE\0\0";
const PART_BYTES: usize = 64 << 10;

/// The file itself, or a temporary copy in UTF-8 if the file begins with the byte order mark of UTF-16.
pub(super) fn in_utf8(mut file: File) -> io::Result<File> {
    file.rewind()?;
    let mut text = BufReader::with_capacity(PART_BYTES, file);
    let beginning = text.fill_buf()?;
    if beginning.starts_with(UTF_32_MARK) {
        return Err(io::Error::other("the file is in UTF-32; save it as UTF-8"));
    }
    match Encoding::for_bom(beginning) {
        Some((encoding, _)) if encoding != UTF_8 => decoded(text, encoding.new_decoder()),
        _ => Ok(text.into_inner()),
    }
}

fn decoded(mut text: impl BufRead, mut decoder: Decoder) -> io::Result<File> {
    let mut copy = tempfile::tempfile()?;
    let mut utf8 = vec![0; PART_BYTES];
    loop {
        let part = text.fill_buf()?;
        let is_last = part.is_empty();
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(part, &mut utf8, is_last);
        text.consume(read);
        copy.write_all(&utf8[..written])?;
        match result {
            // A replacement character would change a key or a value without notice.
            DecoderResult::Malformed(..) => {
                return Err(io::Error::other(
                    "the file begins as UTF-16, but is not valid UTF-16; save it again",
                ));
            }
            DecoderResult::InputEmpty if is_last => return Ok(copy),
            DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
        }
    }
}
