//! Sizes and rates.
//!
//! `GB` is a power of 1000. `GiB` and `Gi` are powers of 1024, and so is `G`, as in systemd and Docker. Case is ignored.

use super::text::bare;

/// The first letters of the units, from the first power on.
const PREFIXES: &str = "kmgtpe";
/// Number of decimals that are read. Further ones amount to less than a byte.
const DECIMALS_MAX: usize = 19;
const EXPECTED: &str = "expected a size such as 4096, 500MB or 1.5GiB";

/// Parses a size into bytes, rounding down.
///
/// # Errors
/// The text is not a size, or the size does not fit into 64 bits.
pub fn parse(text: &str) -> Result<u64, String> {
    let text = bare(text);
    let text = text.strip_prefix('+').unwrap_or(text);
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    if unit.starts_with(',') {
        return Err(format!("{EXPECTED}, with a point for decimals and no separator of thousands"));
    }
    let factor = factor(&unit.trim_start().to_ascii_lowercase()).ok_or(EXPECTED)?;
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    // Without a unit, the point in 1.000 probably separates thousands.
    if matches!(number, "" | ".") || decimals.contains('.') || factor == 1 && whole != number {
        return Err(EXPECTED.into());
    }
    let digits = decimals.bytes().take(DECIMALS_MAX).rev();
    let fraction = digits.fold(0, |lower, digit| (u64::from(digit - b'0') * factor + lower) / 10);
    let whole = if whole.is_empty() { Some(0) } else { whole.parse::<u64>().ok() };
    let bytes = whole.and_then(|whole| whole.checked_mul(factor)?.checked_add(fraction));
    bytes.ok_or_else(|| "expected a size below 16 EiB".into())
}

/// Parses a rate into bytes per second: a size, with or without `/s`.
///
/// # Errors
/// See [`parse`]. A rate such as `100Mb/s` is refused, because it usually counts bits.
pub fn rate(text: &str) -> Result<u64, String> {
    match bare(text).strip_suffix(['s', 'S']).and_then(|rest| rest.strip_suffix('/')) {
        Some(size) if size.ends_with('b') => Err("expected bytes per second, such as 100MB/s, not bits".into()),
        size => parse(size.unwrap_or(text)),
    }
}

/// Returns the number of bytes in a unit, which is given in lower case.
fn factor(unit: &str) -> Option<u64> {
    if matches!(unit, "" | "b" | "byte" | "bytes") {
        return Some(1);
    }
    let (rest, power) =
        PREFIXES.chars().zip(1..).find_map(|(prefix, power)| Some((unit.strip_prefix(prefix)?, power)))?;
    match rest {
        "b" => Some(1000_u64.pow(power)),
        "" | "i" | "ib" => Some(1024_u64.pow(power)),
        _ => None,
    }
}
