//! Pages that are generated from the code. With `QUORATE_WRITE_DOCS=1`, their tests write them.

use std::path::Path;
use std::{env, fs};

use crate::root;

/// The metric that exists only if a control group sets a limit.
pub const OF_CONTROL_GROUP: &str = "quorate_process_memory_limit_bytes";

pub fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

/// The page is written by hand up to its marker, which names the command that writes the rest.
pub fn assert_generated(path: &str, generated: &str) {
    let page = read(path);
    let (own, rest) = page.split_once(MARKER).unwrap();
    let (command, _) = rest.split_once(" -->\n").unwrap();
    let wanted = format!("{own}{MARKER}{command} -->\n{generated}");
    if env::var_os("QUORATE_WRITE_DOCS").is_some() {
        fs::write(root().join(path), &wanted).unwrap();
    }
    let page = read(path);
    let mut lines = page.lines().zip(wanted.lines());
    let difference = lines.find(|(is, wanted)| is != wanted);
    assert!(
        page == wanted,
        "{path} is out of date: run `{command}`\n{difference:#?}"
    );
}

pub fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    let bytes = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}

const MARKER: &str = "<!-- The rest is generated from the code: ";
