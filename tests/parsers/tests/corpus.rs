//! Runs the fuzz targets on every input in `tests/corpus`.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use cairn_parsers::TARGETS;

/// Maximum size of a corpus file, in bytes.
const CASE_BYTES_MAX: u64 = 16 << 10;

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("corpus")
}

fn cases(dir: &Path) -> Vec<PathBuf> {
    let mut cases: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    cases.sort();
    cases
}

#[test]
fn corpus_inputs_do_not_panic() {
    let known: BTreeSet<_> = TARGETS.iter().map(|target| corpus().join(target.name)).collect();
    assert_eq!(cases(&corpus()).into_iter().collect::<BTreeSet<_>>(), known);
    for target in TARGETS {
        let dir = corpus().join(target.name);
        for case in cases(&dir) {
            assert!(fs::metadata(&case).unwrap().len() <= CASE_BYTES_MAX, "{case:?} exceeds {CASE_BYTES_MAX} bytes");
            let bytes = fs::read(&case).unwrap();
            if std::panic::catch_unwind(|| cairn_parsers::run(target.name, &bytes)).is_err() {
                panic!("{}", case.display());
            }
        }
    }
}

/// The fuzzer starts from valid seeds. `UPDATE=1` writes missing seeds and never changes existing files.
#[test]
fn corpus_contains_every_seed() {
    for target in TARGETS {
        for (name, bytes) in (target.seeds)() {
            let path = corpus().join(target.name).join(format!("seed-{name}"));
            if std::env::var_os("UPDATE").is_some() && !path.exists() {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(&path, bytes).unwrap();
            }
            assert!(path.exists(), "{} is missing: run with UPDATE=1 to create it", path.display());
        }
    }
}

#[test]
fn every_target_has_a_libfuzzer_entry_point() {
    let dir = corpus().parent().unwrap().join("fuzz/fuzz_targets");
    let files: BTreeSet<_> = cases(&dir).iter().map(|path| path.file_stem().unwrap().to_owned()).collect();
    assert_eq!(files, TARGETS.iter().map(|target| target.name.into()).collect());
    for target in TARGETS {
        let text = fs::read_to_string(dir.join(format!("{}.rs", target.name))).unwrap();
        assert!(text.contains(&format!("cairn_parsers::run({:?}, bytes)", target.name)), "{text}");
    }
}
