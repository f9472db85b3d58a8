//! Reads the `.env` of a Compose project, without expanding its variables.

/// Returns the last value that the file assigns to a variable.
pub fn value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.trim_start_matches('\u{feff}').lines().rev().find_map(|line| {
        let rest = line.trim_start().trim_start_matches("export ").trim_start().strip_prefix(key)?;
        let value = rest.trim_start().strip_prefix(['=', ':'])?;
        let quoted =
            ['"', '\''].into_iter().find_map(|quote| value.trim_start().strip_prefix(quote)?.split(quote).next());
        quoted.or_else(|| value.split(" #").next().map(str::trim))
    })
}
