//! Points in time: a date, a date with a time, or a duration before now. Without an offset, they are in UTC.

use std::time::{Duration, UNIX_EPOCH};

use cairn_store::time::WallTime;

use super::duration;
use super::text::bare;

const EXPECTED: &str =
    "expected a duration such as 2h, a date such as 2026-01-31, or a time such as '2026-01-31 12:00 +01:00'";

/// Parses a point in time.
///
/// # Errors
/// The text has none of the forms, or names a day or a time that does not exist.
pub fn parse(text: &str, now: WallTime) -> Result<WallTime, String> {
    match duration::parse(without_ago(text)) {
        Ok(ago) => Ok(WallTime(now.0.saturating_sub(millis(ago)))),
        Err(_) => absolute(&bare(text).to_ascii_uppercase()).ok_or_else(|| EXPECTED.into()),
    }
}

/// Works like [`duration::reading`] for a duration before now.
pub fn reading(text: &str) -> Option<String> {
    duration::reading(without_ago(text))
}

fn without_ago(text: &str) -> &str {
    match bare(text).rsplit_once(' ') {
        Some((span, word)) if word.eq_ignore_ascii_case("ago") => span,
        None if bare(text).eq_ignore_ascii_case("now") => "0s",
        _ => text,
    }
}

fn absolute(text: &str) -> Option<WallTime> {
    let (date, rest) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let rest = rest.trim_start();
    let is_zone = |c: char| !c.is_ascii_digit() && !":.,".contains(c);
    let (clock, zone) = rest.split_at(rest.find(is_zone).unwrap_or(rest.len()));
    let (hour, rest) = clock.split_once(':').filter(|(hour, _)| !hour.is_empty())?;
    let (minute, second) = rest.split_once(':').unwrap_or((rest, "00"));
    let normal = format!("{date}T{hour:0>2}:{minute}:{}", second.replace(',', "."));
    let local = humantime::parse_rfc3339_weak(&normal).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(WallTime(millis(local).saturating_add_signed(-offset_minutes(zone.trim_start())? * 60_000)))
}

/// Parses `Z`, `UTC`, `+02`, `+0200` or `+02:00`. Names of other zones are ambiguous.
fn offset_minutes(zone: &str) -> Option<i64> {
    if matches!(zone, "" | "Z" | "UTC" | "GMT") {
        return Some(0);
    }
    // Go prints the zone's name behind the offset.
    let named = zone.split_once(' ').filter(|(_, name)| name.len() > 2 && name.chars().all(char::is_alphabetic));
    let digits = named.map_or(zone, |(offset, _)| offset).strip_prefix(['+', '-'])?;
    let (hours, minutes) = digits.split_once(':').or_else(|| digits.split_at_checked(2))?;
    let number = |text: &str, limit: i64| {
        let has_two_digits = text.len() == 2 && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<i64>().ok().filter(|number| has_two_digits && *number < limit)
    };
    let offset = number(hours, 24)? * 60 + if hours == digits { 0 } else { number(minutes, 60)? };
    Some(if zone.starts_with('-') { -offset } else { offset })
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
