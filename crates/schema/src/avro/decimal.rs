//! Converts decimals between text and their unscaled value in big-endian two's complement.

use super::limits::DECIMAL_DIGITS_MAX;
use super::model::Decimal;
use crate::Error;

/// Formats a number of up to 16 bytes with `scale` decimal places.
pub(super) fn to_text(bytes: &[u8], scale: usize) -> Option<String> {
    if bytes.is_empty() || bytes.len() > 16 || scale > 40 {
        return None;
    }
    let mut all = [sign_extension(bytes); 16];
    all[16 - bytes.len()..].copy_from_slice(bytes);
    let number = i128::from_be_bytes(all);
    let digits = format!("{:0>width$}", number.unsigned_abs(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let minus = if number < 0 { "-" } else { "" };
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

    // Each byte holds more than two digits. Negative digits yield the two's complement.
    let mut bytes = vec![0_u8; length / 2 + 2];
    let sign = if literal.starts_with('-') { -1 } else { 1 };
    for digit in digits.bytes().chain(std::iter::repeat_n(b'0', zeros)) {
        let mut carry = sign * i32::from(digit - b'0');
        for byte in bytes.iter_mut().rev() {
            carry += i32::from(*byte) * 10;
            *byte = carry as u8;
            carry >>= 8;
        }
    }
    let pairs = bytes.windows(2);
    let redundant = pairs.take_while(|pair| pair[0] == sign_extension(&pair[1..]));
    Ok(bytes[redundant.count()..].to_vec())
}
