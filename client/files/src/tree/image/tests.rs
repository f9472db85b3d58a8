//! Tests of the index and the layout. Those of the mirror update real directories.

use rangemap::RangeSet;
use rustix::fs::Timespec;

use super::*;
use crate::tree::Attributes;

const IMAGE_BYTES: u64 = 8 * PAGE;

fn entry(path: &str, body: Body) -> Entry {
    let attributes = Attributes { mode: 0o700, owner: None, extended: Default::default() };
    Entry { path: path.into(), modified: Timespec::default(), attributes, body }
}

/// Returns a file of `pages` pages with runs of the form (page, count, at).
fn file(path: &str, pages: u64, runs: &[(u64, u64, u64)]) -> Entry {
    let runs = runs.iter().map(|&(page, count, at)| Run { page, count, at }).collect();
    entry(path, Body::File { size: pages * PAGE, runs })
}

fn parse(entries: &[Entry]) -> io::Result<Index> {
    let mut bytes = Index::header(PAGE_BYTES);
    bytes.resize(index::CELL_BYTES, 0);
    bytes.extend([entry("", Body::Folder)].iter().chain(entries).flat_map(|entry| entry.encode().unwrap()));
    bytes.resize(PAGE_BYTES, 0);
    Index::read(&mut bytes.as_slice(), IMAGE_BYTES)
}

#[test]
fn invalid_index_is_refused_with_its_reason() {
    let link = entry("a", Body::Symlink("/etc".into()));
    let cases = [
        (vec![file("../a", 0, &[])], "which may point outside the tree"),
        (vec![file("/a", 0, &[])], "which may point outside the tree"),
        (vec![link.clone(), file("a/passwd", 0, &[])], "whose parent is not a directory"),
        (vec![link, file("a", 0, &[])], "more than once"),
        (vec![entry("", Body::Folder)], "more than once"),
        (vec![entry("a", Body::Link("../b".into()))], "a hard link to no earlier file"),
        (vec![entry("a", Body::Link("a".into()))], "a hard link to no earlier file"),
        (vec![file("a", 2, &[(0, 2, 1)]), file("b", 1, &[(0, 1, 2)])], "it contains overlapping extents"),
        (vec![file("a", 3, &[(0, 2, 1), (1, 1, 5)])], "with overlapping extents"),
        (vec![file("a", 1, &[(0, 1, 0)])], "with an extent outside the file or the image"),
        (vec![file("a", 2, &[(0, 2, 7)])], "with an extent outside the file or the image"),
        (vec![file("a", 1, &[(0, u64::MAX, 1)])], "with an extent outside the file or the image"),
    ];
    for (entries, reason) in cases {
        let refusal = parse(&entries).unwrap_err().to_string();
        assert!(refusal.ends_with(reason), "{entries:?}: {refusal}");
    }
    assert!(parse(&[file("a/b", 2, &[(1, 1, 7)]), file("a.b", 0, &[]), entry("a", Body::Folder)]).is_ok());
}

#[test]
fn sparse_file_may_be_longer_than_a_version() {
    assert!(parse(&[file("a", 1 << 30, &[((1 << 30) - 1, 1, 1)])]).is_ok());
}

/// Lays out files of the form (key, pages), and returns the validated index.
fn lay_out(layout: &mut Layout<u32>, files: impl Iterator<Item = (u32, u64)>) -> Index {
    let data = |key, pages| Some(FileData { key, pages: RangeSet::from_iter(std::iter::once(0..pages)) });
    let files = files.map(|(key, pages)| (file(&format!("{key:05}"), pages, &[]), data(key, pages)));
    let entries: Vec<_> = [(entry("", Body::Folder), None)].into_iter().chain(files).collect();
    layout.update(&|| entries.iter().cloned()).unwrap();
    Index::parse(layout.index().to_vec(), u64::MAX).unwrap()
}

fn size(index: &Index) -> u64 {
    index.places(0..u64::MAX).last().unwrap().bytes.end
}

#[test]
fn logs_that_grow_in_turn_have_few_runs() {
    let mut layout = Layout::new();
    let index = (1..=1000).map(|pages| lay_out(&mut layout, [(1, pages), (2, pages)].into_iter())).last().unwrap();
    assert!(index.entries().iter().filter_map(Entry::file).all(|(_, runs)| runs.len() < 30));
    assert!(size(&index) < 2600 * PAGE);
}

#[test]
fn growing_index_moves_only_the_pages_in_its_way() {
    let mut layout = Layout::new();
    let before = lay_out(&mut layout, [(0, 500)].into_iter());
    let after = lay_out(&mut layout, (0..1000).map(|key| (key, if key == 0 { 500 } else { 1 })));
    let moved = after.bytes().len() as u64 / PAGE - 1;
    assert_eq!(before.entries()[1].file().unwrap().1, [Run { page: 0, count: 500, at: 1 }]);
    assert_eq!(after.entries()[1].file().unwrap().1[1..], [Run { page: moved, count: 500 - moved, at: moved + 1 }]);
}

#[test]
fn freed_pages_are_reused_and_another_writer_continues_the_layout() {
    let mut layout = Layout::new();
    let index = (0..100).map(|first| lay_out(&mut layout, (first..first + 3).map(|key| (key, 10)))).last().unwrap();
    assert_eq!(size(&index), 31 * PAGE);
    assert_eq!(lay_out(&mut Layout::of(&index), (99..102).map(|key| (key, 10))).bytes(), index.bytes());
}
