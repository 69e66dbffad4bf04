//! Pages that are generated from the code. With `QUORATE_WRITE_DOCS=1`, their tests write them.

use std::{env, fs};

use super::{read, root};

pub(super) fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

/// The page is written by hand up to its marker.
pub(super) fn assert_generated(path: &str, generated: &str) {
    let page = read(path);
    let (own, _) = page.split_once(MARKER).unwrap();
    let wanted = format!("{own}{MARKER}{generated}");
    if env::var_os("QUORATE_WRITE_DOCS").is_some() {
        fs::write(root().join(path), &wanted).unwrap();
    }
    assert!(
        read(path) == wanted,
        "{path} is out of date: run `QUORATE_WRITE_DOCS=1 cargo test --test docs`"
    );
}

const MARKER: &str =
    "<!-- The rest is generated from the code: QUORATE_WRITE_DOCS=1 cargo test --test docs -->\n";
