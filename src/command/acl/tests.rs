use super::*;
use crate::control::help;
use crate::{Command, CommandKind};
use quorate_core::resp::KeptRequest;

fn user(rules: &str) -> User {
    Users::parse(&format!("user u {rules}"))
        .unwrap()
        .get(b"u")
        .unwrap()
        .clone()
}

fn denied(rules: &str, command: &str) -> Option<Denied> {
    let request = KeptRequest::of_words(&Vec::from_iter(command.split(' ')));
    user(rules)
        .rights
        .check_parsed(&Command::parse(request.args()), request.args())
        .err()
        .map(|denial| denial.what)
}

#[test]
fn a_rule_that_is_not_understood_is_an_error() {
    for rule in [
        "hunter2",
        "+gett",
        "-@nothing",
        "+client|nothing",
        "-select|1",
        "+get|",
        "+config|get|x",
        "%X~a",
        "%~a",
        "%R",
        "#abc",
        "<hunter2",
        "(+get",
        "(on)",
        "db=1",
        "+",
        "é",
    ] {
        let error = Users::parse(&format!("# users\n\nuser u on {rule}"))
            .unwrap_err()
            .to_string();
        assert!(
            error.starts_with("line 3, word 4: ") && !error.contains("hunter2"),
            "{rule}: {error}"
        );
    }
    let many = format!("user u{}", " on".repeat(1_025));
    for text in [
        "",
        "# nobody",
        "user",
        "u on",
        "user u\nuser u",
        "user u ~* ~a",
        "user \x1b on",
        &many,
    ] {
        assert!(Users::parse(text).is_err(), "{text}");
    }
}

#[test]
fn rules_may_name_commands_that_only_redis_has() {
    assert!(
        user("on nopass sanitize-payload ~* &* alldbs +@all -debug -commandlog|get -commandlog")
            .rights
            .are_unlimited()
    );
}

#[test]
fn passwords_are_added_and_removed() {
    let user = user("nopass >old >new >other <other");
    assert_eq!(
        ["old", "new", "other", ""].map(|given| user.has_password(given.as_bytes())),
        [true, true, false, false]
    );
}

#[test]
fn the_fingerprint_ignores_the_form_of_a_file() {
    let of = |text: &str| Users::parse(text).unwrap().fingerprint();
    let usual = of("user u on >a ~*\nuser v");
    assert_eq!(
        usual,
        of(&format!(
            "# c\r\nuser  v\r\n{}",
            user("ON >a allkeys").line()
        ))
    );
    assert_ne!(usual, of("user u on >b ~*\nuser v"));
}

#[test]
fn commands_that_redis_7_lacks_need_rights_too() {
    for (command, reads, writes) in [
        ("QUORATE SGET k", true, false),
        ("QUORATE SSET k c v", false, true),
        ("QUORATE SDEL k c", false, true),
        ("HTTL k FIELDS 1 f", true, false),
        ("HEXPIRE k 1 FIELDS 1 f", false, true),
        ("HGETEX k EX 1 FIELDS 1 f", true, true),
        ("HGETDEL k FIELDS 1 f", true, true),
        ("MSETEX 2 other v k v", false, true),
        ("DELIFEQ k v", false, true),
    ] {
        assert_eq!(denied("+@all ~other ~k", command), None, "{command}");
        assert_eq!(
            denied("+@all ~other %W~k", command),
            reads.then_some(Denied::Key),
            "{command}"
        );
        assert_eq!(
            denied("+@all ~other %R~k", command),
            writes.then_some(Denied::Key),
            "{command}"
        );
        assert_eq!(
            denied("+@connection ~*", command),
            Some(Denied::Command),
            "{command}"
        );
    }
    assert_eq!(denied("+@connection", "QUORATE LEVEL READ one"), None);
}

#[test]
fn rules_can_name_every_subcommand() {
    for kind in CommandKind::ALL {
        let lines = help::lines(kind).into_iter().flatten().skip(1);
        for name in lines
            .filter_map(|line| line.split(' ').next())
            .filter(|name| name.starts_with(char::is_uppercase))
        {
            assert!(
                kind.subcommand(name.as_bytes()).is_some(),
                "{kind:?} {name}"
            );
        }
    }
}

#[test]
fn rules_may_name_what_only_other_servers_have() {
    let mut commands = commands::CommandSet::new(true);
    for name in [
        "script|show",
        "clusterscan",
        "cluster|slot-stats",
        "json.get",
        "ft.config|set",
        "@json",
        "pfdebug",
    ] {
        assert!(
            commands.change(name, false).is_ok() && commands.has_all(),
            "{name}"
        );
    }
    for name in ["flushal", "script|shw", "json.", "@jsn"] {
        assert!(commands.change(name, false).is_err(), "{name}");
    }
}
