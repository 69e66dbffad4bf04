//! The links of the manual lead somewhere, and its references are complete.
//!
//! Metrics need a running node, so a process test generates `docs/reference/metrics.md`.

#![cfg(test)]

#[cfg(feature = "bench")]
mod command_line;
mod settings;

use std::fs;
use std::path::{Path, PathBuf};

use quorate::command::{Command, ServerCommand, commands};
use quorate::resp::KeptRequest;

use support::{generated::read, root};

#[test]
fn relative_links_and_anchors_exist() {
    let mut links = Vec::new();
    for page in files(root()).iter().filter(|file| is_markdown(file)) {
        for target in link_targets(&read(page)) {
            links.push((page.clone(), target));
        }
    }
    assert_all("broken links", links, |(page, target)| {
        if target.starts_with('#') {
            exists(root(), &format!("{}{target}", page.display()))
        } else {
            target.contains(':') || exists(page.parent().unwrap(), target)
        }
    });
}

#[test]
fn pages_named_in_sources_exist() {
    let is_separator = |c: char| !c.is_alphanumeric() && !"/.-_#".contains(c);
    let mut named = Vec::new();
    for file in ["src", "deploy"]
        .iter()
        .flat_map(|dir| files(&root().join(dir)))
    {
        for word in read(&file).split(is_separator) {
            let path = word.trim_matches(['.', '/']);
            if path.starts_with("docs/") && path.contains(".md") {
                named.push((file.clone(), path.to_owned()));
            }
        }
    }
    assert_all("missing pages", named, |(_, path)| exists(root(), path));
}

#[test]
fn the_contents_list_every_page() {
    let readme = read("README.md");
    let pages = files(&root().join("docs"));
    assert_all(
        "not in README.md",
        pages.iter().filter(|file| is_markdown(file)),
        |page| {
            readme.contains(&format!(
                "({})",
                page.strip_prefix(root()).unwrap().display()
            ))
        },
    );
}

#[test]
fn every_redis_command_is_listed() {
    let table = command_table();
    let names = commands().map(|facts| format!("`{}`", facts.name.to_uppercase()));
    assert_all("not in docs/reference/commands.md", names, |name| {
        table.contains(name)
    });
}

#[test]
fn every_redis_subcommand_is_listed() {
    let table = command_table();
    let pairs =
        commands().flat_map(|facts| redis_subcommands(facts.name).map(|sub| (facts.name, sub)));
    assert_all(
        "not in docs/reference/commands.md",
        pairs,
        |(name, subcommand)| {
            // The subcommands stand between the name of their command and the next name.
            let name = format!("`{}`", name.to_uppercase());
            let lists = table
                .split(&name)
                .skip(1)
                .filter_map(|rest| rest.split('`').next());
            let mut words = lists.flat_map(|list| list.split([' ', ',', '(', ')']));
            words.any(|word| word == *subcommand)
        },
    );
}

#[test]
fn the_chart_has_the_same_alerts() {
    assert!(
        read("deploy/helm/quorate/alerts.yaml") == read("deploy/alerts.yaml"),
        "copy deploy/alerts.yaml to deploy/helm/quorate/"
    );
}

/// The tests of the image have no compiler, and would not notice a file that Cargo.toml names.
#[test]
fn cargo_accepts_what_the_dockerfile_copies() {
    let (steps, allowed) = (
        read("deploy/Dockerfile"),
        read("deploy/Dockerfile.dockerignore"),
    );
    let dir = tempfile::tempdir().unwrap();
    for line in steps.lines().filter(|line| !line.contains("--from")) {
        let Some((sources, _to)) = line
            .strip_prefix("COPY ")
            .and_then(|paths| paths.rsplit_once(' '))
        else {
            continue;
        };
        for source in sources.split(' ') {
            assert!(allowed.contains(&format!("!{source}\n")), "{source}");
            let link = dir.path().join(source);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(root().join(source), link).unwrap();
        }
    }
    let output = std::process::Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .current_dir(&dir)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

#[test]
fn every_alert_is_listed() {
    let (page, rules) = (read("docs/monitoring.md"), read("deploy/alerts.yaml"));
    let alerts = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    assert_all("not in docs/monitoring.md", alerts, |alert| {
        page.contains(&format!("| `{alert}` |"))
    });
}

/// Reports all items that fail. Having no items is a failure too: their source was not understood.
fn assert_all<T: std::fmt::Debug>(
    problem: &str,
    items: impl IntoIterator<Item = T>,
    passes: impl Fn(&T) -> bool,
) {
    let (passed, failed): (Vec<_>, Vec<_>) = items.into_iter().partition(passes);
    assert!(failed.is_empty(), "{problem}: {failed:#?}");
    assert!(!passed.is_empty(), "found nothing to check");
}

/// The first table of the page. The text below it also names commands that are not supported.
fn command_table() -> String {
    let page = read("docs/reference/commands.md");
    let table = page.split("\n\n").find(|block| block.starts_with('|'));
    table.unwrap().to_owned()
}

/// The subcommands in the reply to `NAME HELP`, except `HELP` itself.
fn redis_subcommands(name: &'static str) -> impl Iterator<Item = &'static str> {
    let request = KeptRequest::of_words(&[name, "help"]);
    let lines = match Command::parse(request.args()) {
        Ok(Command::Server(_, ServerCommand::Help(lines))) => lines,
        _ => &[],
    };
    let words = lines
        .iter()
        .skip(1)
        .filter_map(|line| line.split(' ').next());
    words.filter(|word| word.starts_with(char::is_uppercase) && *word != "HELP")
}

/// Whether `path` or `path#anchor` exists, relative to `dir`.
fn exists(dir: &Path, target: &str) -> bool {
    let Some((path, wanted)) = target.rsplit_once('#') else {
        return dir.join(target).exists();
    };
    let text = fs::read_to_string(dir.join(path)).unwrap_or_default();
    prose(&text).any(|line| line.starts_with('#') && anchor(line) == wanted)
}

/// The anchor that GitHub and rustdoc give a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading.trim_start_matches('#').trim().to_lowercase();
    anchor.retain(|c| c.is_alphanumeric() || " -_".contains(c));
    anchor.replace(' ', "-")
}

/// The targets of inline links and of link definitions.
fn link_targets(text: &str) -> Vec<String> {
    let mut targets = Vec::new();
    for line in prose(text) {
        let inline = line
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next());
        let defined = line
            .strip_prefix('[')
            .and_then(|rest| rest.split_once(']')?.1.strip_prefix(": "));
        targets.extend(inline.chain(defined).map(str::to_owned));
    }
    targets
}

/// The lines outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

/// The files below `dir`, without hidden and generated ones. A source archive has no Git index to ask.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.')
            || matches!(name.as_str(), "target" | "node_modules" | "quorate-dev")
        {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.push(entry.path());
        }
    }
    found
}

fn is_markdown(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "md")
}
