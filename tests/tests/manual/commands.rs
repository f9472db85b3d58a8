//! Renders `docs/commands.md` from the `--help` of both programs.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use cairn_tests::{Run, bins};

const UPDATE: &str = "UPDATE_FIXTURE=1 cargo test-all --test extended manual::commands::";
const INTRODUCTION: &str = "# Commands

This page is generated from the `--help` of [`cairn`](#cairn) and [`cairnd`](#cairnd). Except for `--version`, the
options of a program apply to all its commands, and may precede or follow the command. [Command line](cli.md)
describes variables, values, exit codes and JSON keys.
";
/// Indentation of a flag that has no short form. Descriptions are indented further.
const FLAG_INDENT: usize = 6;

/// A subcommand, an argument or an option.
#[derive(Clone, PartialEq)]
struct Item {
    name: String,
    /// The description, in Markdown.
    text: String,
}

fn help(program: &Path, command: &str) -> String {
    // Without a terminal and without variables, clap uses a fixed width and no colours.
    Run::of(Command::new(program).env_clear().args(command.split(' ').skip(1)).arg("--help")).expect(0).text()
}

/// Returns the items of the sections whose heading starts with `heading`.
fn items(help: &str, heading: &str) -> Vec<Item> {
    let mut found: Vec<(&str, String)> = Vec::new();
    let mut is_selected = false;
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        let text = line.trim_start();
        match line.len() - text.len() {
            0 => is_selected = text.starts_with(heading),
            _ if !is_selected => {}
            1..=FLAG_INDENT => {
                let (name, text) = text.split_once("  ").unwrap_or((text, ""));
                found.push((name, text.to_owned()));
            }
            _ => found.last_mut().unwrap().1.extend([" ", text]),
        }
    }
    found.into_iter().map(|(name, text)| Item { name: name.to_owned(), text: markdown(&text) }).collect()
}

/// Converts a help text to one line of Markdown.
fn markdown(text: &str) -> String {
    let mut line = String::new();
    for word in text.split_whitespace() {
        let is_code = line.matches('`').count() % 2 == 1;
        let bare = word.trim_end_matches(['.', ',', ':', ';', ')']);
        if !is_code && (bare.starts_with("--") || bare.contains(['*', '~', '<'])) {
            line += &word.replacen(bare, &format!("`{bare}`"), 1);
        } else if line.ends_with(" - ") && word.ends_with(':') {
            // This is an entry of clap's list of possible values.
            line = format!("{} `{bare}`:", sentence(line.trim_end_matches("- ")));
        } else {
            line += word;
        }
        line.push(' ');
    }
    for (note, label) in [
        ("Possible values:", ""),
        ("[env:", " Variable:"),
        ("[default:", " Default:"),
        ("[possible values:", " Values:"),
    ] {
        if let Some((before, rest)) = line.split_once(note) {
            let rest =
                if note.starts_with('[') { rest.replace("=]", "]").replacen(']', ".", 1) } else { rest.into() };
            line = format!("{}{label}{rest}", sentence(before));
        }
    }
    sentence(&line)
}

/// Restores the full stop that clap removes from a short text.
fn sentence(text: &str) -> String {
    let text = text.trim_end();
    if text.ends_with(['.', ':', '…']) { text.to_owned() } else { format!("{text}.") }
}

/// Renders `command` and its subcommands, without the options in `globals`.
fn render(program: &Path, command: &str, globals: &[Item]) -> String {
    let text = help(program, command);
    let (about, rest) = text.split_once("\n\nUsage: ").unwrap();
    let (usage, sections) = rest.split_once("\n\n").unwrap();
    let mut page = format!("\n## {command}\n\n`{usage}`\n");
    for paragraph in about.split("\n\n") {
        page += &match paragraph.strip_prefix("Examples:") {
            Some(examples) => format!("\n```text{}\n```\n", examples.replace("\n  ", "\n")),
            None => format!("\n{}\n", markdown(paragraph)),
        };
    }

    let mut options = [items(sections, "Arguments"), items(sections, "Options")].concat();
    options.retain(|option| option.name != "-h, --help" && !globals.contains(option));
    if command == "cairn service add" {
        let shared = items(&help(program, "cairn run"), "Options");
        options.retain(|option| !shared.contains(option));
        page += "\nIt takes the options of [`cairn run`](#cairn-run). Only those that differ are listed here.\n";
    }
    if !options.is_empty() {
        page.push('\n');
        page.extend(options.iter().map(|Item { name, text }| format!("- `{name}`: {text}\n")));
    }

    let children = items(sections, "Commands");
    if !children.is_empty() {
        let link = |Item { name, .. }: &Item| format!("[{name}](#{}-{name})", command.replace(' ', "-"));
        page += &format!("\nCommands: {}.\n", children.iter().map(link).collect::<Vec<_>>().join(", "));
    }
    let globals = [globals, &options].concat();
    page.extend(children.iter().map(|child| render(program, &format!("{command} {}", child.name), &globals)));
    page
}

/// `UPDATE_FIXTURE=1` rewrites the page.
#[test]
fn page_matches_the_help() {
    let cairn = render(&bins::cairn(), "cairn", &[]);
    let cairnd = render(&bins::cairnd(), "cairnd", &[]);
    let page = format!("<!-- Do not edit. Change the help, then run: {UPDATE} -->\n\n{INTRODUCTION}{cairn}{cairnd}");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/commands.md");
    if env::var_os("UPDATE_FIXTURE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    let stored = fs::read_to_string(path).unwrap();
    let difference = stored.lines().zip(page.lines()).find(|(old, new)| old != new);
    assert!(stored == page, "docs/commands.md is out of date; run `{UPDATE}`\n{difference:#?}");
}
