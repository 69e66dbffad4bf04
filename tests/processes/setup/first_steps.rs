//! The commands of the README and of the first guide work as they are written, except for their ports.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use support::setup::{command, expect};
use support::{free_ports, skipped};

use super::Started;

#[test]
#[ignore = "slow: real processes"]
fn the_first_screen_of_the_readme_works() {
    follow(page("README.md").split("\n## ").next().unwrap());
}

#[test]
#[ignore = "slow: real processes"]
fn the_first_guide_works() {
    let guide = page("docs/getting-started.md");
    follow(guide.split_once("## Run one node").unwrap().1);
}

fn follow(text: &str) {
    let python = root().join("target/clients/venv/bin/python");
    if !python.exists() || Command::new("redis-cli").arg("-v").output().is_err() {
        return skipped("the first steps", "redis-cli or redis-py is missing");
    }
    let dir = tempfile::tempdir().unwrap();
    let mut reader = Reader {
        dir: dir.path(),
        port: free_ports(NODES),
        server: None,
        commands: 0,
    };
    let text = (0..NODES).fold(text.to_owned(), |text, node| {
        text.replace(&format!("{}", 7379 + node), &format!("<{node}>"))
    });
    let text = (0..NODES).fold(text, |text, node| {
        text.replace(&format!("<{node}>"), &(reader.port + node).to_string())
    });
    for block in text.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", lines) => lines.lines().for_each(|line| reader.enter(line, "")),
            ("console", session) => {
                for step in session.split("$ ").skip(1) {
                    let (line, output) = step.split_once('\n').unwrap();
                    reader.enter(line, output);
                }
            }
            ("python", program) => {
                let printed = program.lines().filter_map(|line| line.split_once("# "));
                let printed = Vec::from_iter(printed.map(|(_, comment)| comment)).join("\n");
                expect(Command::new(&python).args(["-c", program]), 0, &printed);
            }
            (language, _) => panic!("this test cannot run a block of {language:?}"),
        }
    }
    assert!(reader.commands > 0);
    reader.server.unwrap().stop();
}

/// Somebody with two terminals: one for the server, and one for all other commands.
struct Reader<'a> {
    dir: &'a Path,
    port: u16,
    server: Option<Started>,
    commands: usize,
}

impl Reader<'_> {
    fn enter(&mut self, line: &str, output: &str) {
        let words = line.split_whitespace().take_while(|word| *word != "#");
        let words = Vec::from_iter(words);
        match words[..] {
            // The steps `installed` and `quick` of CI run these.
            ["cargo", "install" | "test", ..] => return,
            ["cargo", "run", "--", "dev"] => self.start(&["dev"], "--resp-port"),
            ["quorate", "run", ..] => self.start(&words[1..], "--port"),
            ["quorate", "dev"] => self.start(&words[1..], "--resp-port"),
            ["quorate", ..] => expect(&mut command(self.dir, &words[1..].join(" ")), 0, output),
            ["redis-cli", ..] => {
                let reply = Command::new(words[0]).args(&words[1..]).output().unwrap();
                assert_eq!(String::from_utf8_lossy(&reply.stdout), output, "{line}");
            }
            ["pkill", "-9", "-f", pattern] => self.kill(pattern),
            _ => panic!("this test cannot run {line:?}"),
        }
        self.commands += 1;
    }

    /// Kills only a process of this reader's directory.
    fn kill(&self, pattern: &str) {
        let mut pkill = Command::new("pkill");
        pkill.args(["-9", "-f"]).arg(self.dir.join(pattern));
        expect(&mut pkill, 0, "");
    }

    fn start(&mut self, args: &[&str], port_option: &str) {
        if let Some(server) = self.server.take() {
            server.stop();
        }
        let args = format!("{} {port_option} {}", args.join(" "), self.port);
        let mut server = Started::new(&mut command(self.dir, &args));
        let lines = BufReader::new(server.0.stdout.as_mut().unwrap()).lines();
        let mut lines = lines.map(Result::unwrap);
        assert!(lines.any(|line| line.starts_with("ready")), "{args}");
        self.server = Some(server);
    }
}

pub(super) fn page(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Three, and the one that is added.
const NODES: u16 = 4;
