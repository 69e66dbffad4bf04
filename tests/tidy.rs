//! Rules that the compiler does not check: pure crates have no side effects, futures cross the borders of crates in boxes,
//! and files do not import each other in circles.

#![cfg(test)]
#![expect(
    clippy::string_slice,
    reason = "strings are cut only next to ASCII characters that were found there"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Source without comments, strings and tests.
fn code(source: &str) -> String {
    let mut code = String::new();
    let mut lines = source.lines();
    while let Some(line) = lines.next() {
        if line.trim_start().starts_with("#[cfg(test)]") {
            skip_item(&mut lines);
            continue;
        }
        code.push_str(&bare(line));
        code.push('\n');
    }
    code
}

/// A line without its strings and its comment.
fn bare(line: &str) -> String {
    // The quoted parts of a line are the odd ones.
    let quoted = line.replace("\\\"", "").replace("'\"'", "");
    let unquoted: String = quoted.split('"').step_by(2).collect();
    unquoted.split("//").next().unwrap_or_default().to_owned()
}

/// Skips the item of an attribute, up to its last brace or the end of its statement.
fn skip_item(lines: &mut std::str::Lines<'_>) {
    let mut depth = 0;
    for line in lines {
        let line = bare(line).replace("'{'", "").replace("'}'", "");
        let has_braces = line.contains('{');
        depth += line.matches('{').count();
        depth -= line.matches('}').count().min(depth);
        let is_attribute = line.trim_start().starts_with("#[");
        let ends = line.trim_end().ends_with([';', ',']) || has_braces || line.trim() == "}";
        if depth == 0 && ends && !is_attribute {
            return;
        }
    }
}

/// All violations of the rules in the code of one module.
fn problems(module: &Module, code: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let path = module.join("::");
    if PURE_CRATES.contains(&module[0].as_str()) {
        let found = IMPURE.iter().filter(|banned| code.contains(**banned));
        problems.extend(found.map(|banned| format!("{path} is pure, but contains `{banned}`")));
    }
    if path.starts_with("node::state") && code.contains("crate::drivers") {
        problems.push(format!("{path} holds state, but uses a driver"));
    }
    if BOXING_CRATES.contains(&module[0].as_str()) && !UNBOXED.contains(&path.as_str()) {
        let signatures = code
            .split("pub ")
            .skip(1)
            .filter_map(|item| item.split(['{', ';']).next());
        let unboxed = signatures.filter(|signature| {
            signature.starts_with("async fn")
                || (signature.starts_with("fn ") && signature.contains("impl Future"))
        });
        problems.extend(
            unboxed.map(|signature| format!("{path} must return a BoxFuture from: {signature}")),
        );
    }
    problems
}

fn first_word(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    &text[..end.unwrap_or(text.len())]
}

/// A module, as the segments of its path.
type Module = Vec<String>;

fn module_of(path: &str) -> Module {
    path.split("::").map(str::to_owned).collect()
}

/// The files from which each file imports. A name that a `mod.rs` re-exports counts for the file that defines it. A child
/// may import from its parent, as the second file with methods of a type must. That does not count.
fn imports(files: &BTreeMap<Module, String>) -> BTreeMap<Module, BTreeSet<Module>> {
    let uses = files
        .iter()
        .map(|(module, code)| (module, uses(module, code)));
    let uses: BTreeMap<_, _> = uses.collect();
    let defines = |path: &Module| -> Option<Module> {
        let mut path = path.clone();
        // A name may be re-exported by several `mod.rs` in turn.
        for _ in 0..REEXPORTS_MAX {
            let module = (0..=path.len()).rev().map(|end| path[..end].to_vec());
            let module = module.into_iter().find(|part| files.contains_key(part))?;
            let Some(name) = path.get(module.len()) else {
                return Some(module);
            };
            let is_same = |(used, is_public): &&(Module, bool)| {
                *is_public && used.last() == Some(name) && *used != path
            };
            match uses[&module].iter().find(is_same) {
                Some((used, _)) => path.clone_from(used),
                None => return Some(module),
            }
        }
        None
    };
    let from = |(module, uses): (&&Module, &Vec<(Module, bool)>)| {
        let is_reexport = |path: &Module, is_public: bool| is_public && path.starts_with(module);
        let used = uses
            .iter()
            .filter(|(path, is_public)| !is_reexport(path, *is_public));
        let taken = used.filter_map(|(path, _)| defines(path));
        let taken = taken.filter(|other| !module.starts_with(other));
        ((*module).clone(), taken.collect())
    };
    uses.iter().map(from).collect()
}

/// The paths that a file uses, from the root of the crate, and whether it re-exports them.
fn uses(module: &Module, code: &str) -> Vec<(Module, bool)> {
    let mut found = Vec::new();
    for statement in code.split(';') {
        let at = statement.find("use ");
        let at = at.filter(|&at| at == 0 || statement[..at].ends_with([' ', '\n']));
        let before = &statement[..at.unwrap_or(statement.len())];
        found.extend(inline_paths(before).map(|path| (from_root(module, path), false)));
        let Some(at) = at else {
            continue;
        };
        let is_public = before
            .rsplit('\n')
            .next()
            .is_some_and(|line| line.contains("pub"));
        let used = paths(&statement[at + 4..]).into_iter();
        found.extend(used.map(|path| (from_root(module, &path), is_public)));
    }
    found
}

/// The paths that begin with `crate::` or `super::` in code that is not a `use`.
fn inline_paths(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':')
        .filter(|path| path.starts_with("crate::") || path.starts_with("super::"))
}

/// A path that is written in `module`, from the root of the crate.
fn from_root(module: &Module, path: &str) -> Module {
    let mut full = module.clone();
    for part in path.split("::").map(str::trim) {
        match part {
            "crate" => full.truncate(usize::from(!OF_ROOT_CRATE.contains(&module[0].as_str()))),
            "super" => drop(full.pop()),
            "self" => {}
            _ => full.push(part.to_owned()),
        }
    }
    full
}

/// The paths of a `use`, with the braces expanded.
fn paths(tree: &str) -> Vec<String> {
    let tree = tree.trim();
    let Some(open) = tree.find('{') else {
        return vec![tree.split(" as ").next().unwrap_or_default().to_owned()];
    };
    let (prefix, inside) = tree.split_at(open);
    let inside = inside[1..].trim_end().trim_end_matches('}');
    let (mut found, mut depth, mut start) = (Vec::new(), 0, 0);
    for (at, letter) in inside.char_indices().chain([(inside.len(), ',')]) {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth <= 0 => {
                let part = inside[start..at].trim();
                if !part.is_empty() {
                    found.extend(
                        paths(part)
                            .into_iter()
                            .map(|path| format!("{prefix}{path}")),
                    );
                }
                start = at + 1;
            }
            _ => {}
        }
    }
    found
}

/// The imports within these crates as arrows between siblings: a folder imports what any of its files does.
fn between_folders(
    imports: &BTreeMap<Module, BTreeSet<Module>>,
    crates: &[&str],
) -> BTreeMap<Module, BTreeSet<Module>> {
    let mut arrows: BTreeMap<Module, BTreeSet<Module>> = BTreeMap::new();
    for (file, imported) in imports
        .iter()
        .filter(|(file, _)| crates.contains(&file[0].as_str()))
    {
        let file = &without_halves(file);
        for other in &Vec::from_iter(imported.iter().map(without_halves)) {
            let common = file.iter().zip(other).take_while(|(a, b)| a == b).count();
            if common > 0 && common < file.len().min(other.len()) {
                arrows
                    .entry(file[..=common].to_vec())
                    .or_default()
                    .insert(other[..=common].to_vec());
            }
        }
    }
    arrows
}

/// `node::state` and `node::drivers` only sort the halves of features. Each half counts as a folder of `node` itself.
fn without_halves(module: &Module) -> Module {
    match &module[..] {
        [node, half, feature, rest @ ..]
            if node == "node" && ["state", "drivers"].contains(&&**half) =>
        {
            [&[node.clone(), format!("{half}/{feature}")], rest].concat()
        }
        _ => module.clone(),
    }
}

/// A path of imports from a file back to itself.
fn circle(imports: &BTreeMap<Module, BTreeSet<Module>>) -> Option<Vec<String>> {
    // Repeatedly remove files that import none of the remaining ones. What is left is in a circle, or imports one.
    let mut left = imports.clone();
    loop {
        let free: Vec<Module> = left
            .iter()
            .filter(|(_, taken)| !taken.iter().any(|other| left.contains_key(other)))
            .map(|(module, _)| module.clone())
            .collect();
        if free.is_empty() {
            break;
        }
        free.iter().for_each(|module| drop(left.remove(module)));
    }
    let mut path = vec![left.keys().next()?.clone()];
    loop {
        let next = left[path.last()?]
            .iter()
            .find(|other| left.contains_key(*other))?;
        if let Some(first) = path.iter().position(|module| module == next) {
            return Some(
                path[first..]
                    .iter()
                    .map(|module| module.join("::"))
                    .collect(),
            );
        }
        path.push(next.clone());
    }
}

/// Names of types, visible outside their file, that three or more files define: such names are ambiguous.
fn names_defined_thrice(files: &BTreeMap<Module, String>) -> Vec<String> {
    let mut defined: BTreeMap<&str, usize> = BTreeMap::new();
    for line in files.values().flat_map(|code| code.lines()) {
        let kinds = ["struct ", "enum ", "trait ", "type "];
        let name =
            after_pub(line).and_then(|item| kinds.iter().find_map(|kind| item.strip_prefix(kind)));
        if let Some(name) = name.map(first_word)
            && !OF_EACH_MODULE.contains(&name)
        {
            *defined.entry(name).or_default() += 1;
        }
    }
    let thrice = defined.into_iter().filter(|(_, count)| *count >= 3);
    thrice
        .map(|(name, count)| format!("{count} public types are called `{name}`"))
        .collect()
}

/// What follows `pub` or `pub(...)` at the start of a line.
fn after_pub(line: &str) -> Option<&str> {
    match line.strip_prefix("pub(") {
        Some(rest) => Some(rest.split_once(") ")?.1),
        None => line.strip_prefix("pub "),
    }
}

/// The lines on which a parameter of a function is a tuple pattern, which stands for several arguments.
fn tuple_parameters(source: &str) -> Vec<usize> {
    let code: String = source.lines().map(|line| bare(line) + "\n").collect();
    let mut lines = Vec::new();
    for (start, _) in code.match_indices("fn ") {
        // The depth in brackets of any kind, whether the outermost hold the parameters, and the last character that is
        // not white space.
        let (mut depth, mut is_in_parameters, mut last) = (0, false, ' ');
        for (at, letter) in code[start..].char_indices() {
            let begins_parameter = is_in_parameters && depth == 1 && matches!(last, '(' | ',');
            match letter {
                '(' | '[' | '<' | '{' => {
                    if letter == '(' && begins_parameter {
                        lines.push(code[..start + at].matches('\n').count() + 1);
                    }
                    is_in_parameters |= letter == '(' && depth == 0;
                    depth += 1;
                }
                '>' if last == '-' => {}
                ')' | ']' | '>' | '}' => depth -= 1,
                _ => {}
            }
            if is_in_parameters && depth <= 0 {
                break;
            }
            last = if letter.is_whitespace() { last } else { letter };
        }
    }
    lines
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found
}

#[test]
fn the_source_follows_the_rules() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut all, mut files) = (Vec::new(), BTreeMap::new());
    for path in sources(&src) {
        let inside = path.strip_prefix(&src).unwrap().with_extension("");
        let mut module: Module = inside
            .iter()
            .map(|part| part.to_str().unwrap().to_owned())
            .collect();
        if module
            .last()
            .is_some_and(|name| name == "mod" || name == "lib")
        {
            module.pop();
        }
        let is_test = module.iter().any(|part| part == "tests");
        if is_test || module.first().is_none_or(|name| name == "main") {
            continue;
        }
        let code = code(&fs::read_to_string(&path).unwrap());
        all.extend(problems(&module, &code));
        files.insert(module, code);
    }
    all.extend(names_defined_thrice(&files));
    let imports = imports(&files);
    if let Some(circle) = circle(&imports) {
        all.push(format!("a circle of imports: {}", circle.join(" -> ")));
    }
    if let Some(circle) = circle(&between_folders(&imports, &["node", "front"])) {
        all.push(format!("a circle of folders: {}", circle.join(" -> ")));
    }
    assert!(all.is_empty(), "{}", all.join("\n"));
}

#[test]
fn no_parameter_is_a_tuple_pattern() {
    let wrong =
        "fn f<T: Fn((u8, u8)) -> u8>(\n    (a, b): (T, u8),\n    c: u8, (d, e): (u8, u8),\n) {}";
    assert_eq!(tuple_parameters(wrong), [2, 3]);
    let right = "fn f(a: (u8, u8), b: Map<u8, (u8, u8)>) -> (u8, u8) { g(|(a, b)| a, (1, 2)) }";
    assert!(tuple_parameters(right).is_empty());

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    for path in sources(&root.join("src")) {
        let lines = tuple_parameters(&fs::read_to_string(&path).unwrap());
        let path = path.strip_prefix(root).unwrap().display();
        found.extend(lines.iter().map(|line| format!("{path}:{line}")));
    }
    found.sort();
    assert!(
        found.is_empty(),
        "{} parameters are tuple patterns; use plain arguments or a named struct:\n{}",
        found.len(),
        found.join("\n")
    );
}

#[test]
fn doc_comments_name_their_subject_and_each_binding_has_its_own_let() {
    let wrong = "/// The same, for reads.\n/// It is short.\nfn f() {\n    let (a, b) = (1, 2);\n}\n/// Whether it is.";
    assert_eq!(unclear_lines(wrong), [1, 4, 6]);
    let right = "/// Items of a batch.\nlet (a, b) = split();\nlet (Some(a), b) = (c, d) else {};";
    assert!(unclear_lines(right).is_empty());

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    for path in sources(&root.join("src")) {
        let lines = unclear_lines(&fs::read_to_string(&path).unwrap());
        let path = path.strip_prefix(root).unwrap().display();
        found.extend(lines.iter().map(|line| format!("{path}:{line}")));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// The numbers of the lines that begin a doc comment with a pronoun, or bind several unrelated values at once.
fn unclear_lines(source: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut previous = "";
    for (number, line) in (1..).zip(source.lines().map(str::trim)) {
        let first_line = line
            .strip_prefix("/// ")
            .filter(|_| !previous.starts_with("///"));
        let is_riddle = first_line.is_some_and(|text| {
            let text = text.trim_prefix("Whether ").to_lowercase();
            text.starts_with("the same,") || PRONOUNS.contains(&first_word(&text))
        });
        let binds_several = line.starts_with("let (")
            && line.contains(") = (")
            && line.ends_with(");")
            && !line.contains(").");
        if is_riddle || binds_several {
            found.push(number);
        }
        previous = line;
    }
    found
}

/// With that flag in a configuration of cargo, `cargo install` would build another program than the tests do.
#[test]
fn no_build_enables_the_unstable_features_of_tokio() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for directory in [root.to_owned(), root.join("fuzz")] {
        for name in [".cargo/config.toml", ".cargo/config", "Cargo.toml"] {
            let path = directory.join(name);
            let text = fs::read_to_string(&path).unwrap_or_default();
            assert!(!text.contains("tokio_unstable"), "{}", path.display());
        }
    }
}

#[test]
fn the_check_finds_what_it_looks_for() {
    let found = |path: &str, source: &str| problems(&module_of(path), &code(source)).len();
    assert_eq!(found("core::model", "pub async fn f() {}"), 1);
    assert_eq!(found("store", "// Instant\nlet x = \"std::fs\";"), 0);
    assert_eq!(found("env", "pub async fn f() { Instant::now() }"), 0);
    assert_eq!(found("node::a", "pub async fn f() {}"), 1);
    assert_eq!(
        found("node::a", "pub fn f(\n) -> impl Future<Output = ()> {}"),
        1
    );
    assert_eq!(found("node::a", "pub(crate) async fn f() {}"), 0);
    assert_eq!(found("node::state::a", "use crate::drivers::a::X;"), 1);
    // Code after tests is checked as well.
    let test = "#[cfg(test)]\nmod tests {\n    fn f() {\n        std::fs::x();\n    }\n}\n";
    assert_eq!(found("store", test), 0);
    assert_eq!(found("store", &format!("{test}use std::fs::X;")), 1);
    assert_eq!(
        found(
            "store",
            &format!("#[cfg(test)]\nmod x;\n{test}use std::fs::X;")
        ),
        1
    );
}

#[test]
fn pure_crates_depend_on_no_runtime_randomness_or_log() {
    for name in PURE_CRATES {
        let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/{name}/Cargo.toml"));
        let manifest = fs::read_to_string(manifest).unwrap();
        let dependencies = manifest
            .split("\n[")
            .find(|table| table.starts_with("dependencies]"));
        for line in dependencies.unwrap().lines().skip(1) {
            let dependency = line.split(['.', ' ']).next().unwrap();
            let is_allowed = match dependency.strip_prefix("quorate-") {
                Some(inner) => PURE_CRATES.contains(&inner),
                None => !["tokio", "tokio-util", "quinn", "rand", "tracing"].contains(&dependency),
            };
            assert!(is_allowed, "{name} depends on {dependency}");
        }
    }
}

#[test]
fn circles_and_names_are_found() {
    let modules = |files: &[(&str, &str)]| -> BTreeMap<Module, String> {
        files
            .iter()
            .map(|(path, code)| (module_of(path), (*code).to_owned()))
            .collect()
    };
    let round = |files: &[(&str, &str)]| circle(&imports(&modules(files))).map(|path| path.len());
    assert_eq!(
        round(&[("a::b", "use super::c::X;"), ("a::c", "pub struct X;")]),
        None
    );
    let direct = [
        ("a::b", "use super::c::X;"),
        ("a::c", "use crate::b::{Y, Z};"),
    ];
    assert_eq!(round(&direct), Some(2));
    // No file is in a circle, but their folders are.
    let folders = imports(&modules(&[
        ("a::b::x", "use crate::c::x::X;"),
        ("a::b::y", "pub struct Y;"),
        ("a::c::x", "pub struct X;"),
        ("a::c::y", "use crate::b::y::Y;"),
    ]));
    assert_eq!(circle(&folders), None);
    assert_eq!(
        circle(&between_folders(&folders, &["a"])).unwrap(),
        ["a::b", "a::c"]
    );
    // Through a parent module that re-exports names.
    let parent = ("a", "mod b;\nmod c;\npub use b::Y;\npub use self::c::{X};");
    let through = [
        parent,
        ("a::b", "use super::X;"),
        ("a::c", "use crate::{Y as Z};"),
    ];
    assert_eq!(round(&through), Some(2));
    // A module that has children is a file like any other, except for them.
    let (child, user) = (("a::b::d", "use super::Y;"), ("a::c", "use super::b::Y;"));
    assert_eq!(round(&[("a::b", "use self::d::Z;"), child, user]), None);
    assert_eq!(round(&[("a::b", "use super::c::X;"), child, user]), Some(2));
    // From a parent through its child and another file.
    let outside = ("a::b::d", "use crate::c::X;");
    assert_eq!(
        round(&[("a::b", "use self::d::Z;"), outside, user]),
        Some(3)
    );
    assert_eq!(
        round(&[("a::b", "pub use self::d::Z;"), outside, user]),
        None
    );
    // Without a `use`, and with a `use` of the module itself.
    for code in [
        "fn f() { super::c::g(); }",
        "fn f(x: &crate::c::X) {}",
        "use super::c;",
        "use super::c::{self};",
    ] {
        assert_eq!(round(&[("a::b", code), user]), Some(2), "{code}");
    }
    let thrice = [
        ("a", "pub struct X;"),
        ("b", "pub(super) enum X {"),
        ("c", "pub(in crate::c) struct X<T>(T);"),
    ];
    assert_eq!(names_defined_thrice(&modules(&thrice)).len(), 1);
    assert_eq!(names_defined_thrice(&modules(&thrice[..2])).len(), 0);
}

const PURE_CRATES: [&str; 4] = ["core", "store", "command", "protocol"];
/// The folders in `src` that are modules of `quorate`, not crates.
const OF_ROOT_CRATE: [&str; 3] = ["app", "cli", "client"];
/// The body of an `async fn` is compiled again in each crate that awaits it. `env` has only the generic primitives.
const BOXING_CRATES: [&str; 4] = ["net", "node", "cluster", "front"];
/// Their futures are a few lines each. The first three are awaited for every request, reply or message; the others are
/// generic over what the caller waits for.
const UNBOXED: [&str; 6] = [
    "node::coordinator::stream",
    "node::consensus::proposer::reply_queue",
    "node::state::pubsub::mailbox",
    "node::fill::flights",
    "node::calls",
    "node::consensus::proposer::driver",
];
/// Words that refer to something before them.
const PRONOUNS: [&str; 6] = ["it", "its", "they", "their", "these", "those"];
/// The maximum number of re-exports of one name.
const REEXPORTS_MAX: usize = 5;
/// Each module may have its own type of this name. It is used with the name of the module: `membership::Config`.
const OF_EACH_MODULE: [&str; 2] = ["Config", "Parts"];
/// What the language and the standard library offer without a dependency.
const IMPURE: [&str; 9] = [
    "async ",
    ".await",
    "Instant",
    "SystemTime",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "std::fs",
    "std::env",
];
