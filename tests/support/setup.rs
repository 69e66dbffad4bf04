//! Commands that set machines up, run in a directory.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::{program, quorate};

pub fn certs(dir: &Path, args: &[&str]) -> String {
    let output = quorate(&[&["certs"], args, &["--dir", dir.to_str().unwrap()]].concat());
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The program, with this directory as its working directory and for its temporary files.
pub fn command(dir: &Path, args: &str) -> Command {
    let mut command = program();
    command
        .args(args.split_whitespace())
        .current_dir(dir)
        .env("TMPDIR", dir);
    command
}

/// Runs a command, and checks its exit code and a part of its output.
#[track_caller]
pub fn expect(command: &mut Command, code: i32, part: &str) {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(
        output.status.code() == Some(code) && text.contains(part),
        "{command:?}: {}: {text}",
        output.status
    );
}

pub fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Runs `quorate init`, and returns its warnings.
#[track_caller]
pub fn init(dir: &Path, args: &str) -> String {
    let output = command(dir, &format!("init --dir . {args}"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    Vec::from_iter(text.lines().filter(|line| line.starts_with("warning"))).join("\n")
}

pub fn edit_zone(dir: &Path, name: &str, zone: &str) {
    let file = dir.join(name).join("quorate.toml");
    let text = fs::read_to_string(&file).unwrap();
    let others = Vec::from_iter(text.lines().filter(|line| !line.starts_with("zone")));
    fs::write(file, format!("{}\nzone = \"{zone}\"\n", others.join("\n"))).unwrap();
}
