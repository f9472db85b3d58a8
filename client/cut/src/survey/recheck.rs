//! A survey without a walk of its own, for a caller that has just read the metadata of all files.

use std::fs::Metadata;
use std::ops::ControlFlow;

use cairn_client_files::tree::walk::{open_root, walk_at};
use cairn_store::segment::Kind;

use super::Survey;
use crate::handles::Handles;
use crate::source::Source;
use crate::stamp::FileStamp;

/// The comparison of a directory with an earlier survey.
#[derive(Debug)]
pub struct Recheck<'a> {
    earlier: &'a Survey,
    /// For each of its files, whether it still has its stamp. `None` until it is found.
    is_same: Vec<Option<bool>>,
    has_new_file: bool,
    /// The position of the file that was found last.
    last: usize,
}

impl<'a> Recheck<'a> {
    /// Starts a comparison.
    pub fn new(earlier: &'a Survey) -> Self {
        Self { earlier, is_same: vec![None; earlier.files.len()], has_new_file: false, last: 0 }
    }

    /// Adds a regular file by its relative path. Descending paths cost the least.
    pub fn add(&mut self, path: &[u8], file: &Metadata) {
        let files = &self.earlier.files;
        let guess = self.last.checked_sub(1).filter(|at| files.get(*at).is_some_and(|was| *was.path == *path));
        self.last = guess.or_else(|| self.earlier.search(path).ok()).unwrap_or(files.len());
        match self.is_same.get_mut(self.last).zip(files.get(self.last)) {
            Some((is_same, was)) => *is_same = Some(was.stamp == FileStamp::of_metadata(file)),
            None => self.has_new_file = true,
        }
    }

    /// Works like [`Survey::again`] when it skips idle files. Returns `None` unless the same paths were found as before.
    pub fn finish(self, source: &Source, handles: &Handles) -> Option<Survey> {
        let Self { earlier, is_same, has_new_file, .. } = self;
        if source.kind != Kind::Tree || has_new_file || is_same.is_empty() || is_same.contains(&None) {
            return None;
        }
        let root = open_root(&source.path).ok()?;
        let mut survey = Survey::default();
        for (was, is_same) in earlier.files.iter().zip(is_same) {
            if is_same == Some(true) && was.is_idle() {
                survey.add(
                    source,
                    earlier,
                    &was.path,
                    (was.stamp, handles.use_after(was.stamp.inode, was.used), false),
                );
                continue;
            }
            let walked = walk_at(&root, &was.path, &source.selection, &mut |found| {
                survey.examine(source, earlier, found, handles);
                ControlFlow::Break(())
            });
            walked.ok()?;
        }
        Some(survey).filter(|survey| survey.files.len() == earlier.files.len())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[test]
    fn same_paths_give_the_survey_of_a_walk_and_other_paths_none() {
        let dir = tempfile::tempdir().unwrap();
        let source = Source { path: dir.path().into(), kind: Kind::Tree, selection: Default::default() };
        ["a", "b", "c"].iter().for_each(|name| fs::write(dir.path().join(name), "old").unwrap());
        let earlier = Survey::of(&source, &Handles::of(&[]));
        fs::write(dir.path().join("a"), "longer").unwrap();
        let _open = File::options().write(true).open(dir.path().join("b")).unwrap();
        let handles = Handles::of(&[rustix::process::getpid()]);
        let recheck = |names: &[&str]| {
            let mut recheck = Recheck::new(&earlier);
            names.iter().for_each(|name| recheck.add(name.as_bytes(), &dir.path().join(name).metadata().unwrap()));
            recheck.finish(&source, &handles)
        };
        assert!(recheck(&["c", "b", "a"]).unwrap().files().eq(Survey::of(&source, &handles).files()));
        fs::write(dir.path().join("d"), "new").unwrap();
        assert!(recheck(&["c", "a"]).is_none() && recheck(&["d", "c", "b", "a"]).is_none());
    }
}
