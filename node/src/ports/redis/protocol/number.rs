//! Numbers as Redis reads and writes them.

/// Reads a decimal integer as strictly as Redis: no sign but `-`, no spaces, no leading zeros, and no `-0`.
pub(crate) fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] => {}
        _ => return None,
    }
    digits.iter().try_fold(0_i64, |value, digit| {
        let digit = digit.is_ascii_digit().then(|| i64::from(digit - b'0'))?;
        // Negative numbers are built from negative digits, because the positive counterpart of i64::MIN does not exist.
        let value = value.checked_mul(10)?;
        if negative { value.checked_sub(digit) } else { value.checked_add(digit) }
    })
}

/// Reads a decimal number. Spaces and NaN are refused, and so are numbers that a double cannot represent.
pub(crate) fn parse_f64(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let value: f64 = text.parse().ok()?;
    let mantissa = || text.split(['e', 'E']).next().unwrap_or_default();
    let overflow = value.is_infinite() && text.bytes().any(|byte| byte.is_ascii_digit());
    let underflow = value == 0.0 && mantissa().bytes().any(|byte| matches!(byte, b'1'..=b'9'));
    (!value.is_nan() && !overflow && !underflow).then_some(value)
}

/// Parses a bound of a score range, less strictly: leading spaces are allowed, empty text is zero, and
/// numbers that overflow are infinite.
pub(crate) fn parse_score_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    let value: f64 = std::str::from_utf8(text).ok()?.trim_ascii_start().parse().ok()?;
    (!value.is_nan()).then_some(value)
}

/// Formats a number with the fewest digits that round-trip, as Redis 7.2 does. An exponent is used only to
/// avoid many zeros.
pub(crate) fn format_f64(value: f64) -> String {
    /// The magnitude above which whole numbers get an exponent if that is shorter.
    const WHOLE_MAX: f64 = 4_611_686_018_427_387_904.0;
    if value.is_infinite() {
        return if value > 0.0 { "inf".to_owned() } else { "-inf".to_owned() };
    }
    if value.fract() == 0.0 && value.abs() <= WHOLE_MAX {
        // A float with a fixed precision is much slower to format than an integer, but no integer is -0.
        return if value == 0.0 { value.to_string() } else { (value as i64).to_string() };
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    // `zeros` is the number of zeros after the digits or, if negative, the number of digits after the point.
    let zeros = exponent - (digits - 1);
    let in_full = if zeros >= 0 { exponent < digits + 7 } else { zeros > -7 || exponent.abs() < 4 };
    if in_full { value.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

#[cfg(test)]
mod tests {
    use super::{format_f64, parse_f64, parse_i64, parse_score_bound};

    #[test]
    fn only_canonical_integers_are_read() {
        for (text, value) in [
            ("0", Some(0)),
            ("7", Some(7)),
            ("-12", Some(-12)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("99999999999999999999999999", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("+1", None),
            ("01", None),
            (" 1", None),
            ("1 ", None),
            ("1.5", None),
            ("0x1", None),
        ] {
            assert_eq!(parse_i64(text.as_bytes()), value, "{text:?}");
        }
    }

    #[test]
    fn numbers_are_read_as_strictly_as_redis_does() {
        for (text, value) in [
            ("0", Some(0.0)),
            ("-1.5", Some(-1.5)),
            ("+2", Some(2.0)),
            (".5", Some(0.5)),
            ("5.", Some(5.0)),
            ("1e3", Some(1000.0)),
            ("inf", Some(f64::INFINITY)),
            ("-Infinity", Some(f64::NEG_INFINITY)),
            ("5e-324", Some(5e-324)),
            ("0e-999", Some(0.0)),
            ("1e-999", None),
            ("1e999", None),
            ("nan", None),
            ("", None),
            (" 1", None),
            ("1 ", None),
            ("1a", None),
            (".", None),
        ] {
            assert_eq!(parse_f64(text.as_bytes()), value, "{text:?}");
        }
        assert_eq!(parse_score_bound(b""), Some(0.0));
        assert_eq!(parse_score_bound(b" 1"), Some(1.0));
        assert_eq!(parse_score_bound(b"-1e999"), Some(f64::NEG_INFINITY));
        assert_eq!(parse_score_bound(b" "), None);
        assert_eq!(parse_score_bound(b"nan"), None);
    }

    #[test]
    fn numbers_are_formatted_in_shortest_form() {
        for (value, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.0, "3"),
            (-3.25, "-3.25"),
            (0.1, "0.1"),
            (3.2, "3.2"),
            (0.1 + 0.2, "0.30000000000000004"),
            (1e16, "10000000000000000"),
            (1e17, "100000000000000000"),
            (1e22, "1e+22"),
            (1.5e300, "1.5e+300"),
            (0.0001, "0.0001"),
            (0.00001, "0.00001"),
            (1.5e-7, "1.5e-7"),
            (5e-324, "5e-324"),
            (f64::MAX, "1.7976931348623157e+308"),
            (9_007_199_254_740_993.0, "9007199254740992"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(format_f64(value), text);
        }
    }
}
