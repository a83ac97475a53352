//! Reads the `ephpm_kv.` entries that are a size or a duration.

use std::ops::RangeInclusive;

use super::{parse, units};

/// What an entry counts. A number without a unit has this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Bytes.
    Bytes,
    /// Milliseconds.
    Ms,
    /// Seconds.
    Seconds,
}

impl Measure {
    /// The value in this unit. Error: why it is unclear, or `None` if it is outside `range`.
    pub(super) fn within<T>(self, value: &str, range: RangeInclusive<T>) -> Result<T, Option<String>>
    where
        T: TryFrom<u64> + PartialOrd,
    {
        T::try_from(self.read(value)?).ok().filter(|number| range.contains(number)).ok_or(None)
    }

    /// The value in this unit; `off` is 0. Error: why it is unclear.
    fn read(self, value: &str) -> Result<u64, String> {
        let text = parse::unpadded(value);
        // A missing variable of the environment must not turn the locks of sessions off.
        if text.is_empty() {
            return Err("PHP gives an empty value for an unset variable".into());
        }
        if !text.contains(char::is_alphabetic) && text.contains('.') {
            return Err("a dot can mark a fraction or thousands, so add a unit".into());
        }
        match parse::switch(text) {
            Some(false) => return Ok(0),
            Some(true) if text != "1" => return Err("it does not say how much".into()),
            _ => {}
        }
        let number = match self {
            Self::Bytes => units::bytes(text),
            Self::Ms => units::duration_ms(text, "ms"),
            Self::Seconds => match units::duration_ms(text, "s") {
                Ok(ms) if !ms.is_multiple_of(1_000) => return Err("it is no whole number of seconds".into()),
                ms => ms.map(|ms| ms / 1_000),
            },
        };
        number.map_err(|unclear| unclear.to_string())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn released_spellings_keep_their_meaning(number: u32, suffix in 0..6_usize) {
            let number = u64::from(number);
            for measure in [Measure::Bytes, Measure::Ms, Measure::Seconds] {
                prop_assert_eq!(measure.read(&format!("{number:010}")), Ok(number));
            }
            let size = format!("{number}{}", &"kmgKMG"[suffix..=suffix]);
            prop_assert_eq!(Measure::Bytes.read(&size), Ok(number << (10 + suffix % 3 * 10)));
        }

        #[test]
        fn a_text_with_units_has_at_most_one_meaning(
            text in r"([0-9]{1,22}([.,][0-9]{0,22})? ?(ns|µs|s|h|y|M|Gi|EB|[^\x00-\x7f]x)){1,3}"
        ) {
            let [size, ms, seconds] = [Measure::Bytes, Measure::Ms, Measure::Seconds].map(|it| it.read(&text).ok());
            prop_assert!(size.is_none() || ms.is_none());
            prop_assert!(seconds.is_none_or(|seconds| Some(1_000 * seconds) == ms));
        }
    }
}
