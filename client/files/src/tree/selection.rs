//! The choice of the entries of a directory that are saved.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::str::FromStr;

use glob::MatchOptions;

/// A wildcard matches leading dots, but only `**` matches a slash.
const MATCHING: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

/// The entries of a directory that are saved. The default is all of them, with links stored as links.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Patterns of the entries to leave out. A directory is left out with its contents.
    pub exclude: Vec<Pattern>,
    /// Store the targets of links that lead out of the directory, in place of these links.
    pub dereference: bool,
}

impl Selection {
    /// Returns whether this is the default selection.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the same exclusions, with links stored as links.
    pub fn without_links(&self) -> Self {
        Self { dereference: false, ..self.clone() }
    }

    /// Returns whether a file at this relative path is saved.
    pub fn includes_file(&self, path: &Path) -> bool {
        let mut entries = path.ancestors().filter(|entry| entry.file_name().is_some());
        !entries.any(|entry| self.excludes(entry.as_os_str().as_bytes(), entry != path))
    }

    /// Returns whether a pattern matches the entry itself. `path` is relative to the root.
    pub(crate) fn excludes(&self, path: &[u8], is_folder: bool) -> bool {
        self.exclude.iter().any(|pattern| pattern.matches(path, is_folder))
    }
}

/// A pattern with the wildcards `*`, `?`, `[…]` and `**`.
///
/// It matches names at any depth, unless it has a slash at its start or in its middle: then it matches paths from the
/// root. With a slash at its end, it matches only directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    glob: glob::Pattern,
    is_path: bool,
    only_folders: bool,
}

impl Pattern {
    fn matches(&self, path: &[u8], is_folder: bool) -> bool {
        let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or(path);
        let text = String::from_utf8_lossy(if self.is_path { path } else { name });
        (is_folder || !self.only_folders) && self.glob.matches_with(&text, MATCHING)
    }
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let whole = text.strip_suffix('/').unwrap_or(text);
        let relative = whole.strip_prefix("./").or_else(|| whole.strip_prefix('/')).unwrap_or(whole);
        if relative.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err("expected a name or a path inside the directory, such as '*.log' or cache/tmp".into());
        }
        let glob = glob::Pattern::new(relative).map_err(|error| error.msg.to_owned())?;
        Ok(Self { glob, is_path: whole.contains('/'), only_folders: text.ends_with('/') })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_names_or_paths_from_the_root() {
        // A path that ends with a slash is a directory.
        let cases: [(&str, &[&str], &[&str]); 8] = [
            ("app.pid", &["app.pid", "a/b/app.pid"], &["app.pid2", "my-app.pid", "App.pid"]),
            ("*.log", &["x.log", ".log", "a/x.log", "x.log/"], &["x.log.1"]),
            ("/log", &["log", "log/"], &["a/log"]),
            ("./log", &["log"], &["a/log"]),
            ("log/", &["log/", "a/log/"], &["log"]),
            ("a/*.tm?", &["a/x.tmp"], &["a/b/x.tmp", "b/a/x.tmp"]),
            ("a/**/[0-9]", &["a/1", "a/b/c/2"], &["a/x", "1"]),
            ("log/*", &["log/x", "log/x/"], &["log/"]),
        ];
        for (text, matching, others) in cases {
            let pattern: Pattern = text.parse().unwrap();
            let matches = |path: &&str| pattern.matches(path.trim_end_matches('/').as_bytes(), path.ends_with('/'));
            assert!(matching.iter().all(matches) && !others.iter().any(matches), "{text}");
        }
        assert!("*.log".parse::<Pattern>().unwrap().matches(b"\xff.log", false));
    }

    #[test]
    fn patterns_that_cannot_match_are_rejected() {
        for text in ["", "/", ".", "../x", "a//b", "[", "a**"] {
            assert!(text.parse::<Pattern>().is_err(), "{text:?}");
        }
    }
}
