//! Parses durations and sizes as people type them. The caller checks the range, and decides what `off` means.

use std::time::Duration;

use super::parse;

/// Why a text is no duration or size. Its message completes "the value is not allowed: ".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unclear {
    /// `soon`, `-5`, `1 5m`.
    #[error("it is no number with a unit")]
    NoNumber,
    /// `1,500`.
    #[error("a comma can mark a fraction or thousands, so write 1.5 or 1500")]
    Comma,
    /// `5M`.
    #[error("M can mean minutes or months, so write min or a number of days")]
    MinutesOrMonths,
    /// `2months`.
    #[error("months differ in length, so write a number of days")]
    Months,
    /// `1h30`.
    #[error("the last number has no unit")]
    NoUnit,
    /// `5x`.
    #[error("the units of time are ms, s, m, h, d, w and y")]
    TimeUnit,
    /// `5Mbit`.
    #[error("the units of size are K, M and G, also with B, i or iB")]
    SizeUnit,
    /// `0.5ms`.
    #[error("it is no whole number of milliseconds")]
    TooFine,
    /// More than 64 bits.
    #[error("the number has too many digits")]
    TooLong,
}

/// Splits a text into its first number, the letters after that, and the rest. Both crates below would read `1 5m` as
/// `15m`.
fn first_part(text: &str) -> Result<(&str, &str, &str), Unclear> {
    let after = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let (number, after) = (&text[..text.len() - after.len()], after.trim_start());
    let (unit, rest) = after.split_at(after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len()));
    let is_number = number.splitn(2, '.').all(|digits| !digits.is_empty() && !digits.contains('.'));
    if is_number && after.starts_with(',') {
        Err(Unclear::Comma)
    } else if is_number && (!unit.is_empty() || rest.is_empty()) {
        Ok((number, unit, rest.trim_start()))
    } else {
        Err(Unclear::NoNumber)
    }
}

fn duration_of(number: &str, unit: &str) -> Result<Duration, Unclear> {
    match unit.to_ascii_lowercase().as_str() {
        "" => Err(Unclear::NoUnit),
        _ if unit == "M" => Err(Unclear::MinutesOrMonths),
        "mo" | "month" | "months" => Err(Unclear::Months),
        "millisecond" | "milliseconds" => duration_of(number, "ms"),
        unit => humantime::parse_duration(&format!("{number}{unit}")).map_err(|error| match error {
            humantime::DurationError::NumberOverflow => Unclear::TooLong,
            _ => Unclear::TimeUnit,
        }),
    }
}

/// A duration in milliseconds: `90`, `1.5`, `250ms`, `5m`, `1h30m`, `2 days`. A year has 365.25 days.
/// A number alone has `bare_unit`, such as `s`.
pub fn duration_ms(value: &str, bare_unit: &str) -> Result<u64, Unclear> {
    let (number, unit, mut rest) = first_part(parse::unpadded(value))?;
    let mut sum = duration_of(number, if unit.is_empty() { bare_unit } else { unit })?;
    while !rest.is_empty() {
        let (number, unit, after) = first_part(rest)?;
        sum = sum.checked_add(duration_of(number, unit)?).ok_or(Unclear::TooLong)?;
        rest = after;
    }
    if !sum.subsec_nanos().is_multiple_of(1_000_000) {
        return Err(Unclear::TooFine);
    }
    sum.as_millis().try_into().map_err(|_| Unclear::TooLong)
}

/// A size, rounded to bytes: `4096`, `256M`, `256MB`, `256Mi`, `1.5 GiB`. Every unit is a power of 1,024, as in PHP.
pub fn bytes(value: &str) -> Result<u64, Unclear> {
    let (number, unit, "") = first_part(parse::unpadded(value))? else { return Err(Unclear::NoNumber) };
    parse_size::Config::new().with_binary().parse_size(format!("{number}{unit}")).map_err(|error| match error {
        parse_size::Error::PosOverflow => Unclear::TooLong,
        _ => Unclear::SizeUnit,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        for (texts, ms) in [
            (&["90", "090", "90s", "1.5m", "1m30s", " '1 Minute 30 SEC' ", "90000 milliseconds"][..], Ok(90_000)),
            (&["1d", "24H", "1 day"], Ok(86_400_000)),
            (&["0.001", "1ms", "1MS"], Ok(1)),
            (&["0", "0s"], Ok(0)),
            (&["", "off", "h", "-5", "1 5m", "1.2.3s", "5.s", "1:30", "5m,", "é"], Err(Unclear::NoNumber)),
            (&["1,5h", "1,000"], Err(Unclear::Comma)),
            (&["5M", "1H30M"], Err(Unclear::MinutesOrMonths)),
            (&["1month", "2 Months"], Err(Unclear::Months)),
            (&["1h30"], Err(Unclear::NoUnit)),
            (&["5x", "5é", "1e3", "5MB"], Err(Unclear::TimeUnit)),
            (&["0.0005", "10us"], Err(Unclear::TooFine)),
            (&["99999999999999999999", "18446744073709551615s 1000ms", "999999999y"], Err(Unclear::TooLong)),
        ] {
            texts.iter().for_each(|text| assert_eq!(duration_ms(text, "s"), ms, "{text}"));
        }
        assert_eq!(["50", "2s"].map(|text| duration_ms(text, "ms")), [Ok(50), Ok(2_000)]);
    }

    #[test]
    fn sizes_are_powers_of_1024() {
        for (texts, size) in [
            (&["268435456", "262144k", "256M", "256m", "256MB", "256 mb", "256Mi", "'256 MiB'"][..], Ok(256 << 20)),
            (&["1.5G", "1536M"], Ok(3 << 29)),
            (&["512", "512B", "0.5K"], Ok(512)),
            (&["", "M", "-4M", "2 56M", "1G512M", "0x1000", "1e9", "é"], Err(Unclear::NoNumber)),
            (&["1,5G"], Err(Unclear::Comma)),
            (&["256Mbit", "4X", "4MM"], Err(Unclear::SizeUnit)),
            (&["99999999999999999999", "18446744073709551615G"], Err(Unclear::TooLong)),
        ] {
            texts.iter().for_each(|text| assert_eq!(bytes(text), size, "{text}"));
        }
    }
}
