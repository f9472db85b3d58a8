//! Durations, such as `150ms`, `1.5h` or `1H 30MIN`.
//!
//! Case matters only for the unit `M`. It means months, as it did in 0.2.0, except beside the units `H` and `S`, which
//! that release refused. Callers show the [`reading`] of such a duration.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::text::bare;

const DAY_SECONDS: u64 = 24 * 3600;
const EXPECTED: &str = "expected a duration with its unit, such as 150ms, 30s, 10m, 2h or 7d";
const UNREPRESENTABLE: &str = "expected a duration below 500 billion years, with fewer decimals";

/// Parses a duration.
///
/// # Errors
/// The text is not a duration, or it is too long or too precise.
pub fn parse(text: &str) -> Result<Duration, String> {
    let terms = terms(text);
    if terms.is_empty() {
        return Err(EXPECTED.into());
    }
    let has_months = has_months(&terms);
    // Each term is parsed by itself, because `humantime` can panic if their sum overflows.
    terms.iter().try_fold(Duration::ZERO, |sum, (number, unit)| {
        let unit = if has_months && *unit == "M" { "months".into() } else { unit.to_ascii_lowercase() };
        match humantime::parse_duration(&format!("{number}{unit}")) {
            Ok(term) => sum.checked_add(term).ok_or_else(|| UNREPRESENTABLE.into()),
            Err(humantime::DurationError::NumberOverflow) => Err(UNREPRESENTABLE.into()),
            Err(_) => Err(EXPECTED.into()),
        }
    })
}

/// Parses a duration that must lie in `range`.
///
/// # Errors
/// See [`parse`]. The error for a duration out of range names the limits.
pub fn within(text: &str, range: RangeInclusive<Duration>) -> Result<Duration, String> {
    let span = parse(text)?;
    if range.contains(&span) {
        return Ok(span);
    }
    let limits = match *range.end() {
        Duration::MAX => format!("of at least {}", shown(*range.start())),
        most => format!("from {} to {}", shown(*range.start()), shown(most)),
    };
    let reading = reading(text).map(|reading| format!(" ({reading})")).unwrap_or_default();
    Err(format!("expected a duration {limits}{reading}"))
}

/// Returns how an ambiguous duration is understood. Returns `None` for any other text.
pub fn reading(text: &str) -> Option<String> {
    let span = parse(text).ok()?;
    let terms = terms(text);
    let meaning = if has_months(&terms) {
        format!("{} days, because M means months; write m for minutes", span.as_secs() / DAY_SECONDS)
    } else {
        shown(span)
    };
    terms.iter().any(|(_, unit)| *unit == "M").then(|| format!("{} is read as {meaning}", bare(text)))
}

/// Splits a duration into numbers and their units.
fn terms(text: &str) -> Vec<(&str, &str)> {
    let mut terms = Vec::new();
    let mut rest = bare(text);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic).unwrap_or(rest.len()));
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        terms.push((number, unit));
        rest = tail;
    }
    terms
}

/// Returns whether the unit `M` stands for months among these terms.
fn has_months(terms: &[(&str, &str)]) -> bool {
    !terms.iter().any(|(_, unit)| unit.starts_with(['H', 'S']))
}

/// Formats a duration. Whole days stay days, because months and years have odd lengths.
fn shown(span: Duration) -> String {
    match span.as_secs() / DAY_SECONDS {
        days @ 1.. if span == Duration::from_secs(days * DAY_SECONDS) => format!("{days}d"),
        _ => humantime::format_duration(span).to_string(),
    }
}
