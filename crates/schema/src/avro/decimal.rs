//! Converts decimals between text and their unscaled value in big-endian two's complement.

use num_bigint::{BigInt, Sign};

use super::limits::DECIMAL_DIGITS_MAX;
use super::model::Decimal;
use crate::Error;

/// Formats a number with `scale` decimal places, unless it is empty or exceeds the limit.
pub(super) fn to_text(bytes: &[u8], scale: usize) -> Option<String> {
    let number = BigInt::from_signed_bytes_be(bytes);
    // A digit holds less than 4 bits. The conversion is not linear, so this check comes first.
    if bytes.is_empty() || scale.max(number.bits() as usize / 4) > DECIMAL_DIGITS_MAX {
        return None;
    }
    let digits =
        Some(number.magnitude().to_string()).filter(|it| it.len() <= DECIMAL_DIGITS_MAX)?;
    let digits = format!("{digits:0>width$}", width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let minus = if number.sign() == Sign::Minus {
        "-"
    } else {
        ""
    };
    let point = if scale > 0 { "." } else { "" };
    Some(format!("{minus}{whole}{point}{fraction}"))
}

/// The sign-extension byte: 0xff for a negative number, otherwise 0.
pub(super) fn sign_extension(bytes: &[u8]) -> u8 {
    match bytes {
        [0x80..=0xff, ..] => 0xff,
        _ => 0,
    }
}

/// Converts a JSON number to the fewest bytes. Never rounds.
pub(super) fn to_bytes(literal: &str, decimal: Decimal) -> Result<Vec<u8>, Error> {
    let Decimal { precision, scale } = decimal;
    let unfit = || {
        Error::Invalid(format!(
            "the number does not fit a decimal with precision {precision} and scale {scale}"
        ))
    };
    let number = crate::decimal::Decimal::parse(literal);
    let digits = number.digits();
    if digits.is_empty() {
        return Ok(vec![0]);
    }
    let zeros = scale.checked_add_signed(number.exponent as isize);
    let length = digits.len().saturating_add(zeros.ok_or_else(unfit)?);
    if length > precision {
        return Err(unfit());
    }
    if length > DECIMAL_DIGITS_MAX {
        let problem = format!("the decimal has more than {DECIMAL_DIGITS_MAX} digits");
        return Err(Error::Limit(problem));
    }
    let minus = if literal.starts_with('-') { "-" } else { "" };
    let unscaled = format!("{minus}{digits:0<length$}").parse::<BigInt>();
    Ok(unscaled.map_err(|_| unfit())?.to_signed_bytes_be())
}
