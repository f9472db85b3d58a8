use std::path::Path;
use std::time::Duration;

use cairn_store::time::WallTime;

use super::*;

#[test]
fn sizes_are_read_as_other_programs_write_them() {
    for (text, bytes) in [
        ("0", 0),
        ("1073741824", 1 << 30),
        ("18446744073709551615", u64::MAX),
        ("12 bytes", 12),
        (" 1kib\r", 1024),
        ("500 MB", 500_000_000),
        ("1.5GiB", 3 << 29),
        (".5k", 512),
        ("1.1TB", 1_100_000_000_000),
        ("251.97 GiB", 270_550_727_393),
        ("1G", 1 << 30),
        ("\"10Gi\"", 10 << 30),
        ("15.99999999999999999999999EiB", u64::MAX),
    ] {
        assert_eq!(size::parse(text), Ok(bytes), "{text}");
    }
    for text in ["", ".G", "GiB", "-1", "1.000", "1,5G", "1.2.3G", "1e3", "1 000", "1Gbit", "16EiB", "1G/s"] {
        assert!(size::parse(text).is_err(), "{text}");
    }
    assert_eq!(["32MiB", "32.00 MiB/s"].map(size::rate), [Ok(32 << 20), Ok(32 << 20)]);
    assert_eq!(size::rate("10MB/S"), Ok(10_000_000));
    assert!(size::rate("100Mb/s").unwrap_err().contains("not bits"));
}

#[test]
fn durations_are_read_in_either_case() {
    for (text, millis) in [
        ("0", 0),
        ("150MS", 150),
        ("30S", 30_000),
        ("1s 500ms", 1500),
        ("1.5 H", 5_400_000),
        ("1H30M", 5_400_000),
        ("2 Min", 120_000),
        ("'7D'", 604_800_000),
    ] {
        assert_eq!(duration::parse(text), Ok(Duration::from_millis(millis)), "{text}");
    }
    for text in ["", "5", "1h30", "s", "-1s", "1,5s", "soon", "1:30", "18446744073709551615s 1000ms"] {
        assert!(duration::parse(text).is_err(), "{text}");
    }
}

#[test]
fn capital_m_keeps_its_meaning_and_is_echoed() {
    for text in ["30M", "1h30M", "1y 6M"] {
        assert_eq!(duration::parse(text).ok(), humantime::parse_duration(text).ok(), "{text}");
    }
    let months = "30M is read as 913 days, because M means months; write m for minutes";
    assert_eq!(time::reading("30M ago").as_deref(), Some(months));
    assert_eq!(duration::reading("1H30M").as_deref(), Some("1H30M is read as 1h 30m"));
    assert_eq!(["30m", "30MS", "3months", "M"].map(duration::reading), [None, None, None, None]);
    let refusal = duration::within("30M", Duration::from_secs(1)..=Duration::from_hours(24));
    assert_eq!(refusal, Err(format!("expected a duration from 1s to 1d ({months})")));
}

#[test]
fn times_may_have_a_space_and_an_offset() {
    const NOON: u64 = 1_769_860_800_000;
    let parse = |text| time::parse(text, WallTime(NOON + 7_200_000));
    for (text, millis) in [
        ("2H", NOON),
        ("2h ago", NOON),
        ("2H AGO", NOON),
        ("now", NOON + 7_200_000),
        ("2026-01-31 13:00:00 +0100 CET", NOON),
        ("2026-01-31", NOON - 43_200_000),
        ("2026-01-31T12:00:00Z", NOON),
        ("2026-01-31t12:00z", NOON),
        ("2026-01-31 12:00", NOON),
        ("2026-01-31 12:00:00 UTC", NOON),
        ("2026-01-31 13:00:00+01", NOON),
        ("2026-01-31 17:30:00 +0530", NOON),
        ("2026-01-31 7:00 -05:00", NOON),
        ("2026-01-31T14:00:00.25+02:00", NOON + 250),
        ("2026-02-01T01:00:00,250000000+13:00", NOON + 250),
    ] {
        assert_eq!(parse(text), Ok(WallTime(millis)), "{text}");
    }
    for text in ["", "12:00", "01/02/2026", "2026-02-30", "2026-01-31 12", "2026-01-31 1:00 PM", "2026-01-31 1:00+25"]
    {
        assert!(parse(text).is_err(), "{text}");
    }
}

#[test]
fn only_a_host_without_a_port_gets_the_default() {
    for (text, endpoint) in [
        ("db1", "db1:7420"),
        (" 10.0.0.1 ", "10.0.0.1:7420"),
        ("::1", "[::1]:7420"),
        ("[fd00::1:2]", "[fd00::1:2]:7420"),
        ("\"db1.example:1\"", "db1.example:1"),
    ] {
        assert_eq!(address::complete(text), endpoint);
    }
    for text in ["db1:1", "[::1]:1", "::1:7420", "unix:/a b", "7420", "db1:", "http://db1", "/run/socket"] {
        assert_eq!(address::complete(text), text);
    }
    for text in ["a, unix:/b,", "\"a,unix:/b\"", "'a', 'unix:/b'"] {
        assert_eq!(address::list(text), ["a:7420", "unix:/b"], "{text}");
    }
    assert!(address::list(" ").is_empty());
}

#[test]
fn unexpanded_component_is_taken_literally_with_a_warning() {
    for (text, name) in [
        ("~", "~"),
        ("~/", "~"),
        ("~ann/db", "~ann"),
        ("$HOME/db", "$HOME"),
        ("/srv/a${user}/db", "a${user}"),
        ("job-$JOB_ID", "job-$JOB_ID"),
        ("/srv/$(POD)", "$(POD)"),
    ] {
        assert_eq!(path::expand(text.into()), Path::new(text));
        assert!(path::warning(Path::new(text)).unwrap().contains(&format!("; {name} is not expanded")), "{text}");
    }
    for text in ["-", "db/", "~draft.txt", "a/~/b", "./~/db", "/srv/./$HOME", "Outer$INNER.class", "$1", "c$"] {
        assert_eq!(path::unexpanded(Path::new(text)), None, "{text}");
    }
    assert!(path::warning(Path::new("\"/srv/db\"")).unwrap().contains("quotes"));
}

#[test]
fn pasted_secret_has_the_original_among_its_spellings() {
    let utf16: Vec<u8> = "\u{feff}abcd\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [b"\"abcd\"\n".as_slice(), b"\xef\xbb\xbfabcd", b"ab\r\n  cd\r\n", &utf16] {
        let spellings = secret::spellings(file);
        assert_eq!(spellings[0], file.trim_ascii_end());
        assert!(spellings.contains(&b"abcd".to_vec()) && secret::is_decorated(file), "{file:?}");
    }
    assert_eq!(secret::spellings(b"abcd\n"), [b"abcd"]);
    assert!(!secret::is_decorated(b"ab\ncd\n") && !secret::is_decorated(b" \xff\r\x80"));
}

#[test]
fn padding_does_not_make_a_secret() {
    for text in
        [" ".repeat(40), "\0".repeat(40), format!("{:^40}", "word"), format!("\"{:40}\"", ""), "\u{a0}".repeat(40)]
    {
        assert!(secret::check_strength(text.as_bytes()).is_err(), "{text:?}");
        assert_eq!(secret::is_blank(text.as_bytes()), !text.contains('\0'), "{text:?}");
    }
    assert_eq!(secret::check_strength(&[[0x80; 30].as_slice(), b" \n"].concat()), Ok(()));
}
