//! Running nodes as a service: stopping, reloading, monitoring and diagnosis.

use support::quorate;

#[test]
fn the_packaged_configuration_is_the_default_one() {
    let default = quorate(&["config", "default"]);
    let packaged = include_str!("../../../deploy/quorate.toml");
    // A key that is set there would keep today's default after an upgrade.
    let commented = |line: &str| {
        if line.starts_with(char::is_alphabetic) {
            format!("#{line}\n")
        } else {
            format!("{line}\n")
        }
    };
    assert_eq!(
        String::from_iter(
            String::from_utf8_lossy(&default.stdout)
                .lines()
                .map(commented)
        ),
        packaged,
        "update it with: quorate config default | sed 's/^[a-z]/#&/' > deploy/quorate.toml"
    );
}

/// The subcommands of `quorate WORDS`, as its help lists them.
fn subcommands(words: &[&str]) -> Vec<String> {
    let help = quorate(&[words, &["--help"]].concat());
    let text = String::from_utf8(help.stdout).unwrap();
    let listed = text.split("Commands:\n").nth(1).unwrap_or_default();
    let lines = listed.lines().take_while(|line| !line.is_empty());
    // Continued descriptions are indented further.
    let names = lines.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    names
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .map(str::to_owned)
        .collect()
}

#[test]
fn every_subcommand_has_examples_and_typos_are_corrected() {
    let mut open: Vec<Vec<String>> = vec![Vec::new()];
    let mut seen = 0;
    while let Some(words) = open.pop() {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let children = subcommands(&words);
        let help = quorate(&[&words[..], &["--help"]].concat());
        let text = String::from_utf8(help.stdout).unwrap();
        if !words.is_empty() && children.is_empty() {
            assert!(
                text.contains("Example"),
                "quorate {} --help has no example",
                words.join(" ")
            );
            seen += 1;
        }
        for child in &children {
            // Swap the last two letters.
            let mut typo: Vec<char> = child.chars().collect();
            let last = typo.len() - 1;
            typo.swap(last, last - 1);
            let typo: String = typo.into_iter().collect();
            if typo != *child {
                let output = quorate(&[&words[..], &[&typo]].concat());
                let error = String::from_utf8(output.stderr).unwrap();
                assert_eq!(output.status.code(), Some(2), "{typo}");
                assert!(error.contains(&format!("'{child}'")), "{typo}: {error}");
            }
            let mut deeper: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            deeper.push(child.clone());
            open.push(deeper);
        }
    }
    assert!(seen >= 20, "{seen}");
    let output = quorate(&["ring", "status", "--jsn"]);
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(error.contains("--json"), "{error}");
}
