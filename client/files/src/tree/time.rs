//! Nanosecond timestamps in pax format: decimal seconds, negative before 1970.

use rustix::fs::Timespec;

const NANOS: i64 = 1_000_000_000;

/// Formats a timestamp.
pub(super) fn text(time: Timespec) -> String {
    let (seconds, nanos) = (time.tv_sec, time.tv_nsec);
    if seconds >= 0 || nanos == 0 {
        return format!("{seconds}.{nanos:09}");
    }
    // A `Timespec` adds its fraction to the seconds, but the text's fraction is negative too.
    format!("-{}.{:09}", (seconds + 1).unsigned_abs(), NANOS - nanos)
}

/// Parses a timestamp. Returns `None` if the text is invalid.
pub(super) fn parse(text: &str) -> Option<Timespec> {
    let (negative, digits) = text.strip_prefix('-').map_or((false, text), |digits| (true, digits));
    let (seconds, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    let plain = |text: &str| (1..=19).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit());
    if !plain(seconds) || !plain(fraction) {
        return None;
    }
    let seconds: i128 = seconds.parse().ok()?;
    let nanos: i64 = format!("{fraction:0<9}").get(..9)?.parse().ok()?;
    let (seconds, nanos) = match (negative, nanos) {
        (false, nanos) => (seconds, nanos),
        (true, 0) => (-seconds, 0),
        (true, nanos) => (-seconds - 1, NANOS - nanos),
    };
    Some(Timespec { tv_sec: seconds.try_into().ok()?, tv_nsec: nanos })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        for (seconds, nanos, written) in [
            (0, 0, "0.000000000"),
            (1_700_000_000, 5, "1700000000.000000005"),
            (-1, 500_000_000, "-0.500000000"),
            (i64::MAX, 1, "9223372036854775807.000000001"),
            (i64::MIN, 0, "-9223372036854775808.000000000"),
            (-2, 0, "-2.000000000"),
            (-2, 999_999_999, "-1.000000001"),
        ] {
            let time = Timespec { tv_sec: seconds, tv_nsec: nanos };
            assert_eq!(text(time), written);
            assert_eq!(parse(written), Some(time), "{written}");
        }
        assert_eq!(parse("7"), Some(Timespec { tv_sec: 7, tv_nsec: 0 }));
        assert_eq!(parse("7.25"), Some(Timespec { tv_sec: 7, tv_nsec: 250_000_000 }));
        for bad in ["", "-", "--1", "1.", ".5", "x", "1.x", "+1", "9999999999999999999"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
