//! The header `traceparent` of <https://www.w3.org/TR/trace-context/>.

/// The span of a client below which the sidecar's spans belong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    /// The id of the trace.
    pub trace: u128,
    /// The id of the client's span.
    pub span: u64,
    /// Whether the client records this trace.
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses the header. `None` if the text is invalid; the standard says that such a header is ignored.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let mut number = |digits: usize| {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let part =
                parts.next().filter(|part| part.len() == digits && part.bytes().all(is_digit));
            u128::from_str_radix(part?, 16).ok()
        };
        let (version, trace, span, flags) = (number(2)?, number(32)?, number(16)?, number(2)?);
        // Later versions may have more parts.
        let is_complete = version > 0 || parts.next().is_none();
        let parent = Self { trace, span: u64::try_from(span).ok()?, is_sampled: flags & 1 == 1 };
        (is_complete && version != 0xff && trace != 0 && span != 0).then_some(parent)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_header_is_read_as_it_was_written(trace in 1_u128.., span in 1_u64.., flags: u8) {
            let text = format!("00-{trace:032x}-{span:016x}-{flags:02x}");
            let expected = TraceParent { trace, span, is_sampled: flags % 2 == 1 };
            prop_assert_eq!(TraceParent::parse(&text), Some(expected));
            prop_assert_eq!(TraceParent::parse(&format!("01{}-more", &text[2..])), Some(expected));
            for wrong in [format!("{text}-more"), format!("ff{}", &text[2..]), text[1..].to_owned()] {
                prop_assert_eq!(TraceParent::parse(&wrong), None);
            }
        }

        #[test]
        fn other_texts_name_no_trace(text in "\\PC{0,54}") {
            prop_assert_eq!(TraceParent::parse(&text), None);
        }
    }
}
