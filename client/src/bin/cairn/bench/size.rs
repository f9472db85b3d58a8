//! Parses sizes and rates on the command line.

use cairn_store::segment::SIZE_MAX;

/// Parses a number of bytes with an optional unit.
pub(super) fn size_of(text: &str) -> Result<u64, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit: u64 = match unit.trim_start() {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        _ => return Err("expected a number of bytes, optionally with KiB, MiB or GiB".into()),
    };
    let size = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    let size = size.ok_or("expected a number of bytes, optionally with KiB, MiB or GiB")?;
    if (1..=SIZE_MAX).contains(&size) {
        Ok(size)
    } else {
        Err(format!("the size must be between 1 and {SIZE_MAX} bytes"))
    }
}

/// Lowest link rate, in bytes per second. On a slower link, heartbeats would not arrive in time.
const RATE_MIN: u64 = 1 << 20;

/// Parses a link rate in bytes per second, written like a size.
pub(super) fn rate_of(text: &str) -> Result<u64, String> {
    let rate = size_of(text)?;
    if rate >= RATE_MIN { Ok(rate) } else { Err(format!("the rate must be at least {RATE_MIN} bytes per second")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_with_and_without_a_unit() {
        let sizes = ["1", "64KiB", "8 MiB", "1GiB", "3B"].map(size_of);
        assert_eq!(sizes, [Ok(1), Ok(64 << 10), Ok(8 << 20), Ok(1 << 30), Ok(3)]);
        for text in ["", "0", "-1", "KiB", "1.5GiB", "1 kb", "99999999999GiB", "18446744073709551615"] {
            assert!(size_of(text).is_err(), "{text}");
        }
        assert_eq!((rate_of("1MiB"), rate_of("125000000")), (Ok(1 << 20), Ok(125_000_000)));
        assert!(rate_of("1048575").is_err() && rate_of("fast").is_err());
    }
}
