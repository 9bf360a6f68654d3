//! Durations and sizes as people write them: `500ms`, `1h 30m`, `64MiB`.
//!
//! A number without a unit has the unit that its option had before units were accepted.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytesize::ByteSize;

/// Parses durations within a range, in seconds. A bare number counts seconds.
pub fn seconds(
    range: RangeInclusive<f64>,
) -> impl Fn(&str) -> Result<Duration, String> + Clone + Send + Sync + 'static {
    move |text| duration(text, 1.0, &range)
}

/// Parses durations within a range, in seconds. A bare number counts milliseconds.
pub fn milliseconds(
    range: RangeInclusive<f64>,
) -> impl Fn(&str) -> Result<Duration, String> + Clone + Send + Sync + 'static {
    move |text| duration(text, 0.001, &range)
}

fn duration(text: &str, bare_unit: f64, range: &RangeInclusive<f64>) -> Result<Duration, String> {
    // The library reads `M` as months.
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("M could mean minutes or months: write m for minutes, or d for days".to_owned());
    }
    let text = text.trim().to_lowercase();
    let parsed = match text.parse::<f64>() {
        Ok(number) => Some(number * bare_unit),
        Err(_) => humantime::parse_duration(&text).ok().map(|duration| duration.as_secs_f64()),
    };
    match parsed {
        Some(seconds) if range.contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        Some(_) => {
            Err(format!("use a duration from {} to {}", shown(*range.start()), shown(*range.end())))
        }
        None => Err("use a number with a unit, such as 500ms, 30s, 10m or 2h".to_owned()),
    }
}

fn shown(seconds: f64) -> String {
    humantime::format_duration(Duration::from_secs_f64(seconds)).to_string()
}

/// Parses a number of bytes that is not 0.
pub fn bytes(text: &str) -> Result<usize, String> {
    match bytes_or_none(text)? {
        0 => Err("use at least 1 byte".to_owned()),
        bytes => Ok(bytes),
    }
}

/// Parses a number of bytes.
pub fn bytes_or_none(text: &str) -> Result<usize, String> {
    let size = text.trim().parse::<ByteSize>().map_err(|_| "use a size such as 64MiB or 1GiB")?;
    usize::try_from(size.as_u64())
        .map_err(|_| "this is more than this machine can address".to_owned())
}

/// Parses a count that is not 0.
pub fn count(text: &str) -> Result<usize, String> {
    match text.trim().parse() {
        Ok(count) if count > 0 => Ok(count),
        _ => Err("use a whole number from 1 on".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units_or_that_of_their_option() {
        let parse = seconds(0.001..=1e10);
        for (text, expected_ms) in
            [("500ms", 500), ("30s", 30_000), ("1h 30m", 5_400_000), ("7", 7_000), ("0.25", 250)]
        {
            assert_eq!(parse(text), Ok(Duration::from_millis(expected_ms)), "{text}");
        }
        assert_eq!(milliseconds(0.001..=60.0)("100"), Ok(Duration::from_millis(100)));
        for wrong in ["", "0", "-1", "inf", "nan", "soon", "5 parsecs", "1e11"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_an_ambiguous_unit_depends_on_its_letter_case() {
        let parse = seconds(0.001..=1e10);
        for (text, expected_ms) in
            [("30S", 30_000), ("2H", 7_200_000), ("1 Min", 60_000), ("5MS", 5)]
        {
            assert_eq!(parse(text), Ok(Duration::from_millis(expected_ms)), "{text}");
        }
        for text in ["10M", "10 M", "1H30M", "1M5s"] {
            assert!(parse(text).unwrap_err().contains("minutes or months"), "{text}");
        }
    }

    #[test]
    fn sizes_have_units() {
        for (text, expected) in
            [("64MiB", 64 << 20), ("1 GiB", 1 << 30), ("1000", 1000), ("5kB", 5000)]
        {
            assert_eq!(bytes(text), Ok(expected), "{text}");
        }
        for wrong in ["", "0", "-1", "64 fathoms"] {
            assert!(bytes(wrong).is_err(), "{wrong}");
        }
    }
}
