//! Exact decimal numbers. In binary floating point, 19.99 is not a multiple of 0.01.

use std::cmp::Ordering;
use std::fmt;

use crate::Error;
use crate::heap::heap_of_fields;

/// With more digits, ten times a remainder would overflow a `u128`.
const DIVISOR_DIGITS_MAX: usize = 37;

/// The number `digits` × 10^`exponent`. Equal numbers have equal fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decimal {
    is_negative: bool,
    /// Without leading and trailing zeros, so zero has no digits.
    digits: String,
    pub(crate) exponent: i64,
}

heap_of_fields! { Decimal { digits; is_negative, exponent } }

impl Decimal {
    /// `text` is a JSON number. An exponent beyond 32 bits saturates.
    pub(crate) fn parse(text: &str) -> Decimal {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let saturated = if exponent.starts_with('-') {
            i32::MIN
        } else {
            i32::MAX
        };
        let exponent = i64::from(exponent.parse().unwrap_or(saturated));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let significant = all.trim_start_matches(['-', '0']);
        let digits = significant.trim_end_matches('0');
        if digits.is_empty() {
            return Decimal::default();
        }
        Decimal {
            is_negative: text.starts_with('-'),
            digits: digits.to_owned(),
            exponent: exponent + (significant.len() - digits.len()) as i64 - fraction.len() as i64,
        }
    }

    pub(crate) fn digits(&self) -> &str {
        &self.digits
    }

    pub(crate) fn is_integer(&self) -> bool {
        self.exponent >= 0
    }

    pub(crate) fn sign(&self) -> Ordering {
        if self.is_negative {
            Ordering::Less
        } else {
            self.digits.len().cmp(&0)
        }
    }

    pub(crate) fn is_multiple_of(&self, divisor: &Decimal) -> Result<bool, Error> {
        if self.digits.is_empty() || self == divisor {
            return Ok(true);
        }
        if divisor.digits.len() > DIVISOR_DIGITS_MAX {
            let problem = format!("multipleOf has more than {DIVISOR_DIGITS_MAX} digits");
            return Err(Error::Limit(problem));
        }
        let shift = usize::try_from(self.exponent - divisor.exponent);
        let (Ok(shift), Ok(modulus)) = (shift, divisor.digits.parse::<u128>()) else {
            return Ok(false);
        };
        // The modulus has fewer than 128 factors of 2 or 5, so further zeros change nothing.
        let digits = (self.digits.bytes()).chain(std::iter::repeat_n(b'0', shift.min(128)));
        Ok(digits.fold(0, |rest, it| (rest * 10 + u128::from(it - b'0')) % modulus) == 0)
    }

    /// The position of the decimal point, counted from the first digit.
    fn point(&self) -> i64 {
        self.exponent + self.digits.len() as i64
    }
}

impl From<usize> for Decimal {
    fn from(count: usize) -> Decimal {
        Decimal::parse(&count.to_string())
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Decimal) -> Ordering {
        let magnitude = (self.point(), &self.digits).cmp(&(other.point(), &other.digits));
        let signed = if self.is_negative {
            magnitude.reverse()
        } else {
            magnitude
        };
        self.sign().cmp(&other.sign()).then(signed)
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Decimal) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Different numbers have different texts.
impl fmt::Display for Decimal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sign, digits) = (if self.is_negative { "-" } else { "" }, &self.digits);
        let zeros = |count: i64| "0".repeat(count as usize);
        match (self.exponent, self.point()) {
            _ if digits.is_empty() => out.write_str("0"),
            (exponent @ 0..=20, _) => write!(out, "{sign}{digits}{}", zeros(exponent)),
            (..0, point @ 1..) => {
                let (whole, fraction) = digits.split_at(point as usize);
                write!(out, "{sign}{whole}.{fraction}")
            }
            (_, point @ -20..=0) => write!(out, "{sign}0.{}{digits}", zeros(-point)),
            (exponent, _) => write!(out, "{sign}{digits}e{exponent}"),
        }
    }
}
