//! Text files as editors and shells on other systems save them.

use encoding_rs::{Encoding, UTF_8};

/// Turns the content of a text file into UTF-8 with line feeds, without a byte order mark.
///
/// A file in UTF-16 must begin with its byte order mark. Bytes of any other encoding stay as they are.
pub fn normalized(content: &[u8]) -> Vec<u8> {
    let content = match Encoding::for_bom(content) {
        // Invalid UTF-8 stays, so that the caller can refuse it.
        Some((encoding, mark_bytes)) if encoding == UTF_8 => content[mark_bytes..].to_vec(),
        Some((encoding, _)) => encoding.decode_with_bom_removal(content).0.into_owned().into(),
        None => content.to_vec(),
    };
    let mut bytes = content.into_iter().peekable();
    let mut text = Vec::new();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\r' if bytes.peek() == Some(&b'\n') => {}
            b'\r' => text.push(b'\n'),
            byte => text.push(byte),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_encodings_and_line_ends_do_not_change_the_text() {
        let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            "\u{feff}ä\r\nb\r\n".encode_utf16().flat_map(bytes).collect()
        };
        let in_utf8 = ["ä\nb\n", "\u{feff}ä\r\nb\r\n", "ä\rb\r"].map(Vec::from);
        for content in in_utf8.into_iter().chain([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)])
        {
            assert_eq!(normalized(&content), "ä\nb\n".as_bytes(), "{content:?}");
        }
    }
}
