//! Numbers that are stored as decimal text.

use dashu_int::IBig;

use crate::failure::invalid;
use aft_api::v1::Failure;
use aft_core::{Key, abbreviated};

/// The most digits of a number.
const DIGITS_MAX: usize = 1_000;
/// Released programs match the first four words.
const NO_WHOLE_NUMBER: &str =
    "is no decimal number without a fraction: an addition needs a whole number";

/// What a step adds to a number.
pub(crate) struct Amount(pub(crate) IBig);

impl Amount {
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        number(text.as_bytes()).map(Self).ok_or_else(|| {
            let shown = abbreviated(text);
            invalid(
                "amount",
                format!("the amount {shown:?} is no whole number of at most {DIGITS_MAX} digits"),
            )
        })
    }

    /// The sum as text. A key without a value counts as 0.
    pub(crate) fn added_to(&self, key: &Key, value: Option<&[u8]>) -> Result<String, Failure> {
        let failed = |reason, why: &str| {
            invalid(reason, format!("the value of {:?} {why}", abbreviated(key.as_str())))
                .about(key.as_str())
        };
        let before = value.map_or(Some(IBig::ZERO), number);
        let before = before.ok_or_else(|| failed("not_a_number", NO_WHOLE_NUMBER))?;
        let total = (before + &self.0).to_string();
        if total.trim_start_matches('-').len() > DIGITS_MAX {
            return Err(failed("amount", &format!("would have more than {DIGITS_MAX} digits")));
        }
        Ok(total)
    }
}

pub(crate) fn number(text: &[u8]) -> Option<IBig> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_number =
        (1..=DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    IBig::from_str_radix(std::str::from_utf8(text).ok().filter(|_| is_number)?, 10).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(amount: &str, value: Option<&str>) -> Result<String, String> {
        let key = Key::parse("n").unwrap();
        let total =
            Amount::parse(amount).and_then(|by| by.added_to(&key, value.map(str::as_bytes)));
        total.map_err(|failure| failure.reason)
    }

    #[test]
    fn sums_are_exact() {
        assert_eq!(sum("-3", None).unwrap(), "-3");
        assert_eq!(sum("3", Some("-003")).unwrap(), "0");
        assert_eq!(sum("1", Some(&"9".repeat(60))).unwrap(), format!("1{}", "0".repeat(60)));
    }

    #[test]
    fn the_error_for_a_fraction_asks_for_a_whole_number() {
        let key = Key::parse("price").unwrap();
        let failure = Amount(IBig::ONE).added_to(&key, Some(b"19.99")).unwrap_err();
        assert!(failure.detail.ends_with("needs a whole number"), "{}", failure.detail);
    }

    #[test]
    fn other_texts_are_no_numbers() {
        for text in ["", "-", "+1", "1.0", "1_0", " 1", "0x1", "١"] {
            assert_eq!(sum("1", Some(text)).unwrap_err(), "not_a_number", "{text:?}");
            assert_eq!(sum(text, None).unwrap_err(), "amount", "{text:?}");
        }
        assert_eq!(sum("1", Some(&"9".repeat(DIGITS_MAX))).unwrap_err(), "amount");
    }
}
