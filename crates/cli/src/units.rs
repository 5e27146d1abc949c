//! Parsers of the options that take a duration or a size, with or without a unit.

use std::ops::RangeInclusive;

use drave_base::units::Unit;

/// Parses a number in `range`. A plain number is in `unit`.
pub(crate) fn within<T: TryFrom<u64>>(
    unit: Unit,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| {
        let number = text.parse().ok().or_else(|| unit.convert(text));
        let number = number.ok_or_else(|| format!("expected a number, or {}", unit.examples()))?;
        let fitting = T::try_from(number).ok().filter(|_| range.contains(&number));
        fitting.ok_or_else(|| format!("{number} is not in {range:?}"))
    }
}

/// Parses any number. A plain number is in `unit`.
pub(crate) fn any<T: TryFrom<u64>>(unit: Unit) -> impl Fn(&str) -> Result<T, String> + Clone {
    within(unit, 0..=u64::MAX)
}

/// Parses a duration into seconds. A plain number is in seconds, and may have a fraction.
pub(crate) fn seconds(text: &str) -> Option<f64> {
    let with_unit = || Some(Unit::MILLISECOND.convert(text)? as f64 / 1_000.0);
    text.parse().ok().or_else(with_unit)
}
