//! Text files as editors and shells on other systems save them.

/// Turns the content of a text file into UTF-8 with line feeds, without a byte order mark.
///
/// A file in UTF-16 must begin with its byte order mark. Bytes of any other encoding stay as they are.
pub fn normalized(content: &[u8]) -> Vec<u8> {
    let content = match content {
        [0xef, 0xbb, 0xbf, rest @ ..] => rest.to_vec(),
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes),
        _ => content.to_vec(),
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

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Vec<u8> {
    let units: Vec<_> = bytes.as_chunks::<2>().0.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units).into_bytes()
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
