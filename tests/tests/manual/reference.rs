//! Checks the manual: `docs/cli.md` lists every JSON key and exit code, and all links resolve.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use cairn_client_protocol::api::Code;
use cairn_tests::released;

const REFERENCE: &str = include_str!("../../../docs/cli.md");

/// Directories that contain Markdown files, relative to the repository root.
const DIRECTORIES: [&str; 8] = [
    "",
    "docs",
    "client/python",
    "deploy/kubernetes",
    "deploy/ocf",
    "deploy/package",
    "deploy/systemd",
    "tests/fixtures",
];

/// Returns the text of each code span.
fn spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the command that a code span starts with: `cairn node ls` for `cairn node ls [--state up]`.
fn command_of(span: &str) -> Vec<&str> {
    let is_name = |word: &&str| word.chars().all(|letter| letter.is_ascii_lowercase() || letter == '.');
    span.split_whitespace().take_while(is_name).collect()
}

/// Returns the sections and table rows of the reference, each with its title: the heading or the first cell.
fn entries() -> Vec<(&'static str, &'static str)> {
    let sections = REFERENCE.split("\n#").filter_map(|section| Some((section.lines().next()?, section)));
    let rows = REFERENCE.lines().filter_map(|row| Some((row.strip_prefix("| ")?.split(" |").next()?, row)));
    sections.chain(rows).collect()
}

/// Returns the words in code spans of all entries about `command` or one of its parents.
fn documented(command: &[&str]) -> BTreeSet<&'static str> {
    let applies = |span: &str| {
        let named = command_of(span);
        !named.is_empty() && command.starts_with(&named)
    };
    let texts = entries().into_iter().filter(|(title, _)| spans(title).any(applies)).map(|(_, text)| text);
    let is_separator = |letter: char| !letter.is_alphanumeric() && !"_-†".contains(letter);
    texts.flat_map(spans).flat_map(|span| span.split(is_separator)).collect()
}

#[test]
fn reference_lists_every_released_json_key() {
    let lines = released::list("json.txt");
    assert!(lines.len() >= 600, "found only {} keys", lines.len());
    // The reference describes this key once for all commands.
    let common = "schema_version";
    assert!(REFERENCE.contains(&format!("Each document also has `{common}`")));
    let mut missing = Vec::new();
    for (_, line) in &lines {
        let parts: Vec<&str> = line.split_whitespace().collect();
        let [command @ .., path, _type] = parts.as_slice() else { panic!("malformed line: {line}") };
        let mut words = documented(command);
        // An unusual form of a command is listed without its program.
        words.extend(documented(&[&["cairn"], command].concat()));
        words.insert(common);
        let is_listed = |key: &str| {
            // A dagger marks a median, which also stands for its minimum and maximum.
            let median = key.strip_suffix("_min").or_else(|| key.strip_suffix("_max")).unwrap_or(key);
            words.contains(key) || words.contains(format!("{median}†").as_str())
        };
        if !path.split('.').map(|key| key.trim_end_matches(['?', '[', ']'])).all(is_listed) {
            missing.push(line);
        }
    }
    assert!(missing.is_empty(), "docs/cli.md lacks {missing:#?}");
}

#[test]
fn reference_lists_every_exit_code() {
    let of_requests = [
        Code::Internal,
        Code::Invalid,
        Code::NotFound,
        Code::Conflict,
        Code::Unavailable,
        Code::Corrupt,
        Code::Durability,
        Code::Denied,
    ];
    let of_programs =
        [(1, "io"), (78, "configuration"), (129, "interrupted"), (130, "interrupted"), (143, "interrupted")];
    let of_requests = of_requests.map(|code| (code.exit(), code.to_string()));
    for (exit, code) in of_requests.into_iter().chain(of_programs.map(|(exit, code)| (exit, code.to_owned()))) {
        let row = entries().into_iter().find(|(title, _)| title.split(", ").any(|number| number == exit.to_string()));
        assert!(row.is_some_and(|(_, row)| spans(row).any(|span| span == code)), "docs/cli.md lacks {exit}, {code}");
    }
}

/// Returns the text of a Markdown file without its fenced code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

/// Returns the anchors that GitHub derives from the headings of a page.
fn anchors(page: &Path) -> Vec<String> {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
    };
    prose(page).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let files = DIRECTORIES.iter().flat_map(|directory| fs::read_dir(root.join(directory)).unwrap());
    files.map(|file| file.unwrap().path()).filter(|path| path.extension().is_some_and(|end| end == "md")).collect()
}

#[test]
fn every_relative_link_resolves() {
    let mut checked = 0;
    for page in pages() {
        let text = prose(&page);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            assert!(target.exists(), "{}: {link} does not exist", page.display());
            let is_found = anchor.is_empty() || anchors(&target).iter().any(|known| known == anchor);
            assert!(is_found, "{}: {link} names no heading", page.display());
            checked += 1;
        }
    }
    assert!(checked >= 40, "found only {checked} links");
}
