//! The reference of the settings is generated from `quorate config default`.

use std::fmt::Write;
use std::process;

use support::generated::{assert_generated, cell};

#[test]
fn the_settings_are_those_of_the_program() {
    let mut program = process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    let defaults = program.args(["config", "default"]).output().unwrap().stdout;
    let mut tables = String::new();
    for block in str::from_utf8(&defaults).unwrap().split("\n\n").skip(1) {
        match block.strip_prefix("# ---- ") {
            Some(title) => write!(
                tables,
                "\n## {}\n\n| setting | default | reload | meaning |\n| --- | --- | --- | --- |\n",
                title.trim_end_matches([' ', '-'])
            ),
            None => writeln!(tables, "{}", setting_row(block)),
        }
        .unwrap();
    }
    assert_generated("docs/reference/settings.md", &tables);
}

/// A block has the description, a line about the form of the value, and the default.
fn setting_row(block: &str) -> String {
    let (comments, setting) = block.trim_end().rsplit_once('\n').unwrap();
    let (name, default) = setting.split_once(" = ").unwrap();
    let (meaning, form) = comments.rsplit_once("\n# Write ").unwrap();
    let default = match default.trim_matches('"') {
        "" | "[]" => "empty".to_owned(),
        value => format!("`{value}`"),
    };
    let reload = if form.contains("SIGHUP") { "yes" } else { "no" };
    let meaning = cell(&meaning.trim_start_matches("# ").replace("\n#", ""));
    let range = range(form).map_or_default(|range| format!(" From {range}."));
    format!("| `{name}` | {default} | {reload} | {meaning}{range} |")
}

/// The range in a form such as "a duration in ms, s, m, h, d, 1ms to 10s; for example ...".
fn range(form: &str) -> Option<String> {
    let (kind, _) = form.split_once("; for example")?;
    let (_, last) = kind.rsplit_once(", ")?;
    let (least, most) = last.split_once(" to ")?;
    let is_number = least.starts_with(|c: char| c.is_ascii_digit());
    is_number.then(|| format!("`{least}` to `{most}`"))
}
