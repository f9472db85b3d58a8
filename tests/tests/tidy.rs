//! Checks the structure that ARCHITECTURE.md describes: imports run one way, the core has no side effects, and files
//! are small.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Each crate and the crates that it may import.
const EDGES: [(&str, &[&str]); 10] = [
    ("store", &[]),
    ("client", &["store"]),
    ("node", &["store", "client"]),
    ("sim", &["store", "client", "node"]),
    ("tests", &["store", "client"]),
    ("soak", &["store", "client", "sim", "tests"]),
    ("parsers", &["store", "client", "node"]),
    ("fuzz", &["parsers"]),
    ("s3d", &[]),
    ("smoke", &["tests"]),
];

/// The crates below `client`. Each may import `store`, and those before it.
const CLIENT_PARTS: [&str; 13] = [
    "protocol",
    "files",
    "requests",
    "views",
    "terminal",
    "agent",
    "cut",
    "mount",
    "guard",
    "host",
    "service",
    "kubernetes",
    "bench",
];

/// The modules of `sim` that `soak` may use: the history of replies to clients, and its checkers.
const SIM_MODULES: [&str; 4] = ["expect", "history", "invariants", "linear"];

/// The modules of `store` that `store::meta` and `store::plan` may import: the basic types, and themselves.
const BASIC_MODULES: [&str; 19] = [
    "access",
    "attributes",
    "branch",
    "commit_log",
    "name",
    "id",
    "lease",
    "level",
    "time",
    "digest",
    "patch",
    "safety",
    "segment",
    "steering",
    "application",
    "archive",
    "node",
    "record",
    "meta",
];

/// Items that pure code must not use.
const IMPURE: [&str; 12] = [
    "std::fs",
    "std::net",
    "std::time::Instant",
    "std::time::SystemTime",
    "std::thread",
    "std::env",
    "std::process",
    "tokio",
    "HashMap",
    "HashSet",
    "rand::",
    "Uuid::n",
];

/// The only files that may contain `unsafe`.
const UNSAFE: [&str; 5] = [
    "client/guard/src/process/threads.rs",
    "client/mount/src/allocator.rs",
    "client/files/src/fcntl.rs",
    "client/files/src/shared_map.rs",
    "store/src/disk/write_back.rs",
];

/// Maximum number of lines in a source file, not counting its tests.
const LINES_MAX: usize = 500;

/// Maximum number of files that import each other in a circle.
const CIRCLE_MAX: usize = 4;

/// The path of a module within its crate. The crate's root has the empty path.
type Module = Vec<String>;

/// Each module and the modules that it imports.
type Imports = BTreeMap<Module, BTreeSet<Module>>;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Returns the directory of a crate.
fn folder(name: &str) -> PathBuf {
    match name {
        "parsers" | "fuzz" | "s3d" | "smoke" | "soak" => root().join("tests").join(name),
        _ => root().join(name),
    }
}

/// Returns the Rust files under `dir`, excluding nested crates other than the parts of `client`.
fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if path.is_dir() {
            if dir == folder("client") || !path.join("Cargo.toml").exists() {
                found.extend(sources(&path));
            }
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns the sources of the libraries and programs whose imports are checked for circles.
fn layered() -> impl Iterator<Item = String> {
    let others =
        ["store/src", "client/src", "client/src/bin/cairn", "node/history/src", "node/src", "node/src/bin/cairnd"];
    others.map(str::to_owned).into_iter().chain(CLIENT_PARTS.map(|part| format!("client/{part}/src")))
}

fn short(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

/// Returns the lines of a file that are not comments.
fn code(path: &Path) -> Vec<String> {
    let text = fs::read_to_string(path).unwrap();
    text.lines().filter(|line| !line.trim_start().starts_with("//")).map(str::to_owned).collect()
}

fn is_test(path: &Path) -> bool {
    path.components().any(|c| c.as_os_str() == "tests") || path.file_name().is_some_and(|name| name == "tests.rs")
}

/// Returns the paths in `text` that start with `crate::` or `super::`, relative to the crate's root. `module` is the
/// module that contains the text.
fn paths_in(text: &str, module: &[String]) -> Vec<Module> {
    let mut paths = Vec::new();
    for (start, _) in text.match_indices("crate::").chain(text.match_indices("super::")) {
        if text[..start].ends_with(|c: char| c == ':' || c == '_' || c.is_alphanumeric()) {
            continue;
        }
        let mut path = module.to_vec();
        // The path in front of each open brace.
        let mut prefixes: Vec<Module> = Vec::new();
        for piece in text[start..].split_inclusive(|c: char| c != '_' && !c.is_alphanumeric()) {
            let word = piece.trim_end_matches(|c: char| c != '_' && !c.is_alphanumeric());
            match word {
                "" => {}
                "crate" => path.clear(),
                "super" => path.truncate(path.len().saturating_sub(1)),
                _ => path.push(word.to_owned()),
            }
            match (&piece[word.len()..], prefixes.last()) {
                (":", _) => {}
                ("{", _) => prefixes.push(path.clone()),
                (_, None) => break,
                (",", Some(prefix)) => paths.push(std::mem::replace(&mut path, prefix.clone())),
                ("}", Some(_)) if prefixes.len() == 1 => break,
                ("}", Some(_)) => prefixes.truncate(prefixes.len() - 1),
                _ => {}
            }
        }
        paths.push(path);
    }
    paths
}

/// Returns the imports between the files of a library or a program, without its tests.
fn imports(name: &str) -> Imports {
    let src = root().join(name);
    let mut files = BTreeMap::new();
    for path in sources(&src) {
        let relative = path.strip_prefix(&src).unwrap();
        if !relative.starts_with("bin") && !is_test(relative) {
            let stem = relative.with_extension("");
            let parts = stem.iter().map(|part| part.to_str().unwrap().to_owned());
            let module: Module = parts.filter(|part| !["lib", "main", "mod"].contains(&part.as_str())).collect();
            files.insert(module, code(&path).join("\n"));
        }
    }
    let file_of = |mut path: Module| {
        while !files.contains_key(&path) {
            path.pop().unwrap();
        }
        path
    };
    let mut imports = Imports::new();
    for (module, text) in &files {
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        imports.insert(module.clone(), paths_in(text, module).into_iter().map(&file_of).collect());
    }
    assert!(2 * imports.values().flatten().count() > files.len(), "found too few imports in {name}");
    imports
}

/// Returns the groups of two or more modules in which each imports all others, directly or indirectly.
fn circles(imports: &Imports) -> BTreeSet<Vec<String>> {
    let mut reached: BTreeMap<&Module, BTreeSet<&Module>> = BTreeMap::new();
    for start in imports.keys() {
        let found = reached.entry(start).or_default();
        let mut pending = vec![start];
        while let Some(module) = pending.pop() {
            pending.extend(imports[module].iter().filter(|imported| found.insert(*imported)));
        }
    }
    let mut circles = BTreeSet::new();
    for (module, others) in &reached {
        let circle = others.iter().filter(|other| reached[**other].contains(module));
        circles.insert(circle.map(|member| member.join("::")).collect::<Vec<_>>());
    }
    circles.retain(|circle| circle.len() > 1);
    circles
}

#[test]
fn grouped_and_relative_paths_are_resolved() {
    let text = "use crate::{a::{B, c}, d};\nuse super::super::e::F;\nfn g() { super::h(my_crate::I) }";
    let paths = paths_in(text, &["x", "y", "z"].map(str::to_owned));
    let paths: Vec<_> = paths.iter().map(|path| path.join("::")).collect();
    assert_eq!(paths, ["a::B", "a::c", "d", "x::e::F", "x::y::h"]);
}

#[test]
fn a_circle_contains_only_modules_that_import_each_other() {
    let module = |name: &str| vec![name.to_owned()];
    let edges = [("a", "b"), ("b", "c"), ("c", "a"), ("d", "a"), ("e", "e")];
    let imports = Imports::from(edges.map(|(from, to)| (module(from), BTreeSet::from([module(to)]))));
    assert_eq!(Vec::from_iter(circles(&imports)), [["a", "b", "c"]]);
}

/// A module's root and its children are one unit, so the root's imports of its own children do not count. The next
/// test finds the circles between such units.
#[test]
fn at_most_four_files_import_each_other_in_a_circle() {
    for name in layered() {
        let mut imports = imports(&name);
        for (module, imported) in &mut imports {
            imported.retain(|other| !other.starts_with(module));
        }
        for circle in circles(&imports) {
            assert!(circle.len() <= CIRCLE_MAX, "these files of {name} import each other: {circle:?}");
        }
    }
}

/// In `node`, this keeps the parts from importing `core`, `service` or `background`, which import them.
#[test]
fn top_level_modules_import_each_other_one_way_only() {
    let top = |module: Module| -> Module { module.into_iter().take(1).collect() };
    for name in layered() {
        let mut units = Imports::new();
        for (module, imported) in imports(&name) {
            units.entry(top(module)).or_default().extend(imported.into_iter().map(top));
        }
        // The crate's root only lists and re-exports its modules.
        units.insert(Module::new(), BTreeSet::new());
        let circles = circles(&units);
        assert!(circles.is_empty(), "these modules of {name} import each other: {circles:?}");
    }
}

#[test]
fn crates_import_leftward_only() {
    for (name, allowed) in EDGES {
        let forbidden: Vec<_> =
            EDGES.iter().map(|(other, _)| *other).filter(|o| *o != name && !allowed.contains(o)).collect();
        let manifest = fs::read_to_string(folder(name).join("Cargo.toml")).unwrap();
        for other in &forbidden {
            assert!(!manifest.contains(&format!("cairn-{other}")), "{name}/Cargo.toml depends on cairn-{other}");
            for path in sources(&folder(name)) {
                let import = format!("cairn_{other}");
                let found = code(&path).into_iter().find(|line| line.contains(&import) && !line.contains('"'));
                assert_eq!(found, None, "{} imports {import}", short(&path));
            }
        }
    }
}

#[test]
fn parts_of_the_client_are_imported_only_from_above() {
    let check = |packages: &[&str], last: &str| {
        let crates = dependencies(packages);
        let used = CLIENT_PARTS.into_iter().rfind(|part| crates.contains(&format!("cairn-client-{part}")));
        assert_eq!(used, Some(last), "the highest part that {packages:?} needs");
    };
    for part in CLIENT_PARTS {
        check(&["-p", &format!("cairn-client-{part}")], part);
    }
    check(&["-p", "cairn-client", "--no-default-features"], "requests");
    check(&["-p", "cairn-node"], "views");
    check(&["-p", "cairn-sim"], "agent");
}

/// The paths of release 0.1.0 are for its users. Cairn's own code has one path to each item.
#[test]
fn released_paths_are_used_only_by_the_released_program() {
    let released = fs::read_to_string(root().join("tests/released/0.1.0/client.txt")).unwrap();
    let modules: BTreeSet<_> =
        released.lines().filter_map(|line| line.split_once("::")).map(|(first, _)| first).collect();
    assert!(modules.contains("dial") && modules.contains("hangup"));
    for path in EDGES.iter().flat_map(|(name, _)| sources(&folder(name))) {
        if short(&path).contains("/released_") {
            continue;
        }
        let text = code(&path).join("\n");
        let is_library = short(&path).starts_with("client/src") && !short(&path).contains("/bin/");
        let text = if is_library { text } else { text.replace("crate::", "").replace("cairn_client::", "crate::") };
        for used in paths_in(&text.replace("super::", ""), &[]).iter().filter_map(|path| path.first()) {
            assert!(!modules.contains(used.as_str()), "{} uses the old path {used}", short(&path));
        }
    }
}

#[test]
fn soaks_use_only_the_checkers_of_the_simulation() {
    for path in sources(&folder("soak")) {
        for line in code(&path) {
            let Some((_, used)) = line.split_once("cairn_sim::") else { continue };
            let module = used.split([':', ';', '{']).next().unwrap_or_default();
            assert!(SIM_MODULES.contains(&module), "{}: uses cairn_sim::{module}", short(&path));
        }
    }
}

#[test]
fn crash_points_are_listed_and_absent_from_normal_builds() {
    let table = fs::read_to_string(root().join("store/src/crash.rs")).unwrap();
    let (_, table) = table.split_once("pub const POINTS").unwrap();
    let named =
        |line: &str| line.trim().strip_prefix("(\"").and_then(|rest| rest.split('"').next()).map(str::to_owned);
    let listed: BTreeSet<String> = table.lines().filter_map(named).collect();
    let mut marked = BTreeSet::new();
    for path in ["store/src", "node/src"].iter().flat_map(|folder| sources(&root().join(folder))) {
        for line in code(&path) {
            let Some((_, rest)) = line.split_once("crash_point!(") else { continue };
            // One call site serves both block tables and snapshots.
            match rest.strip_prefix("&of_file(path, \"") {
                Some(step) => {
                    let step = step.split('"').next().unwrap();
                    marked.extend(["toc", "snapshot"].map(|what| format!("{what}.{step}")));
                }
                None => {
                    marked.extend(rest.strip_prefix('"').and_then(|name| name.split('"').next()).map(str::to_owned))
                }
            }
        }
    }
    assert!(listed.len() > 50);
    assert_eq!(listed, marked, "store/src/crash.rs must list exactly the crash points in the code");

    let crates = dependencies(&["--workspace"]);
    assert!(crates.contains("cairn-node"), "{crates:?}");
    assert!(!crates.contains("fail"), "a normal build includes crash points");
}

#[test]
fn library_alone_has_no_dependency_of_the_command_line() {
    let crates = dependencies(&["-p", "cairn-client", "--no-default-features"]);
    assert!(crates.contains("tarpc"), "{crates:?}");
    for name in ["clap", "comfy-table", "fuser", "h2", "indicatif", "rusqlite", "sd-notify"] {
        assert!(!crates.contains(name), "an application would compile {name}");
    }
}

#[test]
fn only_the_feature_kubernetes_compiles_the_dependencies_of_the_driver() {
    assert!(!dependencies(&["-p", "cairn-client"]).contains("prost"), "`cargo install` would compile prost");
    assert!(dependencies(&["-p", "cairn-client", "--features", "kubernetes"]).contains("prost"));
}

#[test]
fn crates_of_the_product_name_the_versions_that_cargo_package_needs() {
    let needed = dependencies(&["-p", "cairn-node", "-p", "cairn-client", "--all-features"]);
    for line in fs::read_to_string(root().join("Cargo.toml")).unwrap().lines() {
        let Some((name, source)) = line.split_once(" = { path") else { continue };
        assert!(name == "cairn-node" || !needed.contains(name) || source.contains("version"), "{line}");
    }
}

#[test]
fn readme_tests_reuse_the_build_of_the_demo() {
    let [demo, tests] =
        ["normal,build", "normal,build,dev"].map(|edges| tree(&["-e", edges, "--format", "{p} [{f}]"]));
    // The demo does not build `cairn`.
    let rebuilt: Vec<_> = demo.difference(&tests).filter(|line| !line.starts_with("cairn-client ")).collect();
    assert!(rebuilt.is_empty(), "the tests add features to {rebuilt:?}: add those to tests/smoke/Cargo.toml");
}

/// Returns the crates that a normal build of these packages compiles.
fn dependencies(packages: &[&str]) -> BTreeSet<String> {
    let lines = tree(&[&["-e", "normal,build"], packages].concat());
    lines.iter().filter_map(|line| Some(line.split_once(' ')?.0.into())).collect()
}

/// Returns the lines of `cargo tree`.
fn tree(flags: &[&str]) -> BTreeSet<String> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut tree = std::process::Command::new(cargo);
    tree.args(["tree", "--locked", "--prefix", "none"]).args(flags);
    let output = tree.current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.trim_end_matches(" (*)").into()).collect()
}

#[test]
fn meta_and_plan_are_pure() {
    for folder in ["meta", "plan"] {
        let files: Vec<_> =
            sources(&root().join("store/src").join(folder)).into_iter().filter(|path| !is_test(path)).collect();
        assert!(files.len() > 5, "store/src/{folder} has too few files: was it moved?");
        for path in files {
            for line in code(&path).iter().take_while(|line| !line.contains("#[cfg(test)]")) {
                for impure in IMPURE {
                    assert!(!line.contains(impure), "{}: {impure} in {line:?}", short(&path));
                }
                let Some(import) = line.trim().strip_prefix("use crate::") else { continue };
                let module = import.split([':', ';', '{']).next().unwrap_or_default();
                let own = module == folder;
                let allowed = BASIC_MODULES.contains(&module) && (module != "meta" || folder == "meta");
                assert!(own || allowed, "{}: imports crate::{module}", short(&path));
            }
        }
    }
}

#[test]
fn only_one_module_names_paths_in_proc() {
    for path in layered().flat_map(|src| sources(&root().join(src))) {
        let text = code(&path).join("\n");
        let is_named = !is_test(&path) && text.split("\nmod tests {").next().unwrap().contains("\"/proc");
        assert!(!is_named || short(&path).starts_with("store/src/proc"), "{}: use cairn_store::proc", short(&path));
    }
}

#[test]
fn nothing_is_unsafe_or_unfinished() {
    for (name, _) in EDGES {
        for path in sources(&folder(name)) {
            if path.ends_with("tidy.rs") {
                continue;
            }
            for line in code(&path) {
                let keyword = line.contains("unsafe {") || line.contains("unsafe fn") || line.contains("unsafe impl");
                assert!(!keyword || UNSAFE.contains(&short(&path).as_str()), "{}: {line}", short(&path));
                for unfinished in ["todo!(", "unimplemented!(", "#[ignore"] {
                    assert!(!line.contains(unfinished), "{}: {unfinished}", short(&path));
                }
            }
        }
    }
}

#[test]
fn source_files_are_small_and_have_a_module_comment() {
    let crates = EDGES.iter().map(|(name, _)| folder(name)).filter(|dir| dir.join("src").exists());
    for dir in
        crates.chain(CLIENT_PARTS.map(|part| folder("client").join(part))).chain([folder("node").join("history")])
    {
        for path in sources(&dir.join("src")).into_iter().filter(|path| !is_test(path)) {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines().count();
            assert!(lines <= LINES_MAX, "{} has {lines} lines: split it", short(&path));
            assert!(text.starts_with("//!"), "{} does not start with a module comment", short(&path));
        }
    }
}

/// The patch with the bugs that the simulation must catch still applies, and has exactly the listed bugs.
#[test]
fn every_planted_bug_applies_to_the_sources() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let patch = format!("\n{}", read("sim/plants/bugs.patch"));
    for file in patch.split("\n--- a/").skip(1) {
        let (name, hunks) = file.split_once('\n').unwrap();
        for hunk in hunks.split("\n@@ ").skip(1) {
            let lines = hunk.lines().skip(1).filter_map(|line| line.strip_prefix([' ', '-']));
            let before: String = lines.flat_map(|line| [line, "\n"]).collect();
            let places = read(name).matches(&before).count();
            assert!(places == 1, "the patch matches {places} places in {name}:\n{before}");
        }
    }
    let scenarios = read("sim/src/scenarios.rs").replace([' ', '\n'], "");
    let table = read("sim/plants/bugs.txt");
    let mut listed = BTreeSet::new();
    for row in table.lines().filter(|row| row.starts_with(char::is_alphabetic)) {
        let [name, _rule, scenario, _, ..] = row.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{row}") };
        assert!(scenario == "-" || scenarios.contains(&format!("play!({scenario},")), "unknown scenario: {row}");
        listed.insert(name);
    }
    assert_eq!(listed, patch.split("planted(\"").skip(1).filter_map(|rest| rest.split('"').next()).collect());
    let count = listed.len();
    assert!(count >= 16, "found only {count} planted bugs");
}

#[test]
fn sources_contain_no_developer_machine_paths() {
    let mut texts = Vec::new();
    for name in ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"] {
        texts.push(root().join(name));
    }
    for (name, _) in EDGES {
        texts.extend(sources(&folder(name)));
    }
    for path in texts.into_iter().filter(|path| !path.ends_with("tidy.rs")) {
        let text = fs::read_to_string(&path).unwrap();
        for place in ["/root/", "/home/", "/work/"] {
            assert!(!text.contains(place), "{} contains the path {place}", short(&path));
        }
    }
}
