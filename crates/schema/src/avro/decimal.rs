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
    let (mantissa, exponent) = literal.split_once(['e', 'E']).unwrap_or((literal, "0"));
    let exponent: i32 = exponent.parse().map_err(|_| unfit())?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole, fraction].concat();
    let all = all.trim_start_matches(['-', '0']);
    let digits = all.trim_end_matches('0');
    if digits.is_empty() {
        return Ok(vec![0]);
    }
    let shift = i128::from(exponent) + scale as i128 - fraction.len() as i128;
    let zeros = usize::try_from(shift + (all.len() - digits.len()) as i128).map_err(|_| unfit())?;
    let length = digits.len().saturating_add(zeros);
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
