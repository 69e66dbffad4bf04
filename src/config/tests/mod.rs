//! Tests of loading: what is accepted, what is refused, and the texts of errors.

mod spellings;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::select;

use super::key::Key;
use super::problem::variable;
use super::settings::SECTIONS;
use super::value::Raw;
use super::{Checked, ConfigErrors, Settings, Sources};
use quorate_core::model::{MEMORY_MIN, Quorum};
use quorate_core::ring::Role;

fn keys() -> impl Iterator<Item = &'static Key> {
    SECTIONS.iter().flat_map(|section| section.keys)
}

/// A configuration with all required keys. `text` starts on line 2.
fn file(text: &str) -> Sources {
    Sources {
        file: Some((
            PathBuf::from("quorate.toml"),
            format!("node = \"a\"\n{text}"),
        )),
        set: ["ca_file=ca", "cert_file=cert", "key_file=key"]
            .map(str::to_owned)
            .into(),
        ..Sources::default()
    }
}

fn load(text: &str) -> Result<Checked, ConfigErrors> {
    Settings::load(&file(text))
}

fn settings(text: &str) -> Settings {
    load(text).unwrap().settings
}

/// The lines of the error message. There must be one line per problem.
fn problems(sources: &Sources) -> Vec<String> {
    let errors = Settings::load(sources).unwrap_err();
    let lines: Vec<_> = errors.to_string().lines().map(str::to_owned).collect();
    assert_eq!(lines.len(), errors.0.len(), "{lines:#?}");
    lines
}

fn problem(text: &str) -> String {
    let mut found = problems(&file(text));
    assert_eq!(found.len(), 1, "{found:#?}");
    found.remove(0)
}

fn warnings(text: &str) -> Vec<String> {
    let warnings = load(text).unwrap().warnings;
    warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn the_default_text_is_the_defaults() {
    let mut sources = file("");
    let defaults = Settings::load(&sources).unwrap();
    sources.file = Some((PathBuf::from("default.toml"), Settings::render_default()));
    sources.set.push("node=a".to_owned());
    assert_eq!(Settings::load(&sources).unwrap(), defaults);
    assert_eq!(defaults.warnings, []);

    let settings = defaults.settings;
    assert_eq!(settings.cluster, "quorate");
    assert_eq!(settings.quorum(), Quorum::new(3, 2, 2).unwrap());
    assert_eq!(settings.max_value_bytes, crate::ValueLimit::Auto);
    assert_eq!(settings.gossip_interval, Duration::from_millis(300));
    assert_eq!(settings.client_timeout(), None);
    assert_eq!(settings.quic_advertise(), settings.quic_listen);
    assert_eq!(
        settings.admin_socket(None),
        PathBuf::from("/var/lib/quorate/admin.sock")
    );
    assert_eq!(settings.resp_tls(), None);
}

#[test]
fn a_proxy_has_one_thread_by_default_and_a_member_at_most_four() {
    let mut settings = Settings::load(&file("")).unwrap().settings;
    let threads = |settings: &Settings| [1, 2, 4, 64].map(|count| settings.request_threads(count));
    assert_eq!(threads(&settings), [1, 1, 2, 4]);
    settings.role = Role::Proxy;
    assert_eq!(threads(&settings), [1; 4]);
    settings.threads = 8;
    assert_eq!(threads(&settings), [8; 4]);
}

#[test]
fn every_key_is_in_the_default_text_and_explained() {
    let text = Settings::render_default();
    for key in keys() {
        let line = format!("\n{} = {}\n", key.name, key.default);
        assert_eq!(text.matches(&line).count(), 1, "{line}");
        assert!(text.contains(&variable(key.name)), "{}", key.name);
        assert!(key.doc.iter().all(|line| line.len() <= 98), "{}", key.name);
    }
    assert!(SECTIONS.iter().all(|section| text.contains(section.title)));
    assert!(text.lines().all(|line| !line.ends_with(' ')));
}

#[test]
fn every_example_is_good_wherever_it_is_written() {
    for key in keys() {
        // Keys that are valid only together with others.
        let partner = match key.name {
            "resp_tls_cert" => "resp_tls_key = \"key\"\n",
            "resp_tls_key" => "resp_tls_cert = \"cert\"\n",
            "on_loss" => "auto_remove_after = \"30s\"\n",
            // Nodes on other machines.
            "seeds" | "discovery" => "quic_listen = \"10.0.0.5:7479\"\n",
            _ => "",
        };
        let mut from_file = file(partner);
        from_file.set.retain(|set| !set.starts_with(key.name));
        let mut from_environment = from_file.clone();
        let mut from_command_line = from_file.clone();
        let (_, text) = from_file.file.as_mut().unwrap();
        *text = text.replace(
            "node = \"a\"\n",
            if key.name == "node" {
                ""
            } else {
                "node = \"a\"\n"
            },
        );
        text.push_str(&format!("{} = {}\n", key.name, key.example));
        let bare = match Raw::from_toml(key.example) {
            Raw::Text(text) => text,
            _ => key.example.to_owned(),
        };
        from_environment
            .env
            .push((variable(key.name), bare.clone()));
        from_command_line.set.push(format!("{} = {bare}", key.name));
        let expected = Settings::load(&from_file);
        assert!(expected.is_ok(), "{expected:?}");
        let settings = |sources| Settings::load(&sources).map(|checked| checked.settings);
        let expected = expected.map(|checked| checked.settings);
        assert_eq!(settings(from_environment), expected);
        assert_eq!(settings(from_command_line), expected);
    }
}

#[test]
fn the_command_line_beats_the_environment_and_that_beats_the_file() {
    let mut sources = file("weight = 2\nzone = \"file\"\ncluster = \"file\"");
    sources.env = [
        ("QUORATE_WEIGHT", "3"),
        ("QUORATE_ZONE", "env"),
        ("HOME", "/"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into();
    sources
        .set
        .extend(["weight=4".to_owned(), "weight=5".to_owned()]);
    let settings = Settings::load(&sources).unwrap().settings;
    assert_eq!(settings.weight, 5);
    assert_eq!(settings.zone, "env");
    assert_eq!(settings.cluster, "file");
}

#[test]
fn values_are_written_naturally() {
    let settings = settings(
        "n = 5\nr = 1\nw = 5\nrole = \"proxy\"\nmax_value_bytes = 1048576\nhttp_listen = \"\"\n\
         client_timeout = \"1h30m\"\nadmin_socket = \"a.sock\"\nquic_advertise = \"[::1]:7\"\n\
         seeds = [\n  \"b:7479\", # a comment\n  \"[::1]:7479\",\n]",
    );
    assert_eq!(settings.quorum(), Quorum::new(5, 1, 5).unwrap());
    assert_eq!(settings.role, Role::Proxy);
    assert_eq!(settings.max_value_bytes.of_collections(), 1 << 20);
    assert_eq!(settings.http_listen, None);
    assert_eq!(settings.client_timeout(), Some(Duration::from_secs(5_400)));
    assert_eq!(settings.admin_socket(None), PathBuf::from("a.sock"));
    assert_eq!(settings.quic_advertise(), "[::1]:7".parse().unwrap());
    assert_eq!(settings.seeds.len(), 2);
}

#[test]
fn missing_keys_are_reported_with_an_example() {
    let found = problems(&Sources::default());
    assert_eq!(
        found,
        [
            "configuration: node is not set; write 1 to 63 of a-z A-Z 0-9 . _ -, for example \
             node = \"cache-1\"",
            "configuration: ca_file is not set; write a path, for example \
             ca_file = \"/etc/quorate/ca.pem\"",
            "configuration: cert_file is not set; write a path, for example \
             cert_file = \"/etc/quorate/node-0.pem\"",
            "configuration: key_file is not set; write a path, for example \
             key_file = \"/etc/quorate/node-0.key\"",
        ]
    );
}

#[test]
fn all_problems_are_reported_at_once_in_the_order_of_the_file() {
    let mut sources = file(
        "request_timout = \"1s\"\nn = \"three\"\nweight = 0\nlog = \"loud\"\n\n\
         gossip_interval = 5\n[net]\nport = 1",
    );
    sources
        .env
        .push(("QUORATE_PARTITIONS".to_owned(), "1000".to_owned()));
    sources.set.push("role=master".to_owned());
    assert_eq!(
        problems(&sources),
        [
            "quorate.toml:2: there is no key `request_timout`; did you mean \
             `request_timeout`?",
            "quorate.toml:3: n = \"three\": expected a whole number; write for example n = 5",
            "quorate.toml:4: weight = 0: out of range, it must be 1 to 1000; write for example \
             weight = 2",
            "quorate.toml:5: log = \"loud\": `loud` must be a level (off, error, warn, info, \
             debug, trace) or TARGET=LEVEL; write for example log = \"warn,quorate::node=debug\"",
            "quorate.toml:7: gossip_interval = 5: a unit is missing: units are ms, s, m, h, d; \
             write for example gossip_interval = \"1s\"",
            "quorate.toml:8: `net` is a section; write every key on a line of its own, outside \
             any section",
            "environment: QUORATE_PARTITIONS=1000: it must be a power of two; write for example \
             QUORATE_PARTITIONS=1024",
            "command line: --set role=master: it must be \"member\" or \"proxy\"; write for \
             example --set role=proxy",
        ]
    );
}

#[test]
fn values_out_of_range_are_reported_with_the_range() {
    for text in ["n = 0", "n = 17", "n = 256", "n = -1"] {
        assert_eq!(
            problem(text),
            format!(
                "quorate.toml:2: {text}: out of range, it must be 1 to 16; write for example n = 5"
            )
        );
    }
    assert!(problem("gossip_interval = \"1ms\"").contains("must be 10ms to 1m;"));
    assert!(problem("max_value_bytes = \"1GiB\"").contains("must be 1B to 512MiB;"));
    assert!(problem("partitions = 65536").contains("must be 1 to 32768;"));
}

#[test]
fn a_script_timeout_above_the_limit_gets_the_limit_as_advice() {
    let found = problem("script_timeout = \"30s\"");
    assert!(found.ends_with("script_timeout = \"10s\""), "{found}");
}

#[test]
fn syntax_errors_are_reported_with_line_and_column() {
    let found = problem("n = 3\nr = \n");
    assert!(found.starts_with("quorate.toml:3:"), "{found}");
    let found = problem("n = 3\nn = 5\n");
    assert_eq!(found, "quorate.toml:3:1: duplicate key, in `n = 5`");
    let found = problem("zone = \"ä\" x\n");
    assert!(found.starts_with("quorate.toml:2:12: "), "{found}");
}

#[test]
fn a_missing_file_is_reported_with_its_path() {
    let path = PathBuf::from("/nonexistent/quorate.toml");
    let error = Sources::read(Some(&path), Vec::new())
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("/nonexistent/quorate.toml: cannot read"),
        "{error}"
    );
    assert!(error.contains("config default"), "{error}");
}

#[test]
fn a_file_is_read_whole_unless_it_is_huge_or_binary() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("quorate.toml");
    let read = |content: &[u8]| {
        std::fs::write(&path, content).unwrap();
        Sources::read(Some(&path), Vec::new()).map(|sources| sources.file)
    };
    assert_eq!(read(b"n = 3"), Ok(Some((path.clone(), "n = 3".to_owned()))));
    assert!(read(&[b'#'; (1 << 20) + 1]).is_err());
    assert!(read(b"n = \xff").is_err());
}

#[test]
fn unknown_variables_cause_warnings_without_their_values() {
    let mut sources = file("");
    let mut add = |name: &str| sources.env.push((name.to_owned(), "hunter2".to_owned()));
    add("QUORATE_BENCH_PASSWORD");
    add("QUORATE_SOCKET");
    add("QUORATE_SIM_SEED");
    add("OTHER_N");
    add("QUORATE_RESP_PASWORD_FILE");
    add("QUORATE_x");
    add("QUORATE_RESP_PORT");
    let warnings = Settings::load(&sources).unwrap().warnings;
    let warnings: Vec<_> = warnings.iter().map(ToString::to_string).collect();
    assert_eq!(
        warnings,
        [
            "environment: there is no key `QUORATE_RESP_PASWORD_FILE`; did you mean \
             `QUORATE_RESP_PASSWORD_FILE`? (ignored)",
            "environment: there is no key `QUORATE_x`; `quorate config default` lists all keys \
             (ignored)",
            "environment: there is no key `QUORATE_RESP_PORT`; did you mean \
             `QUORATE_RESP_LISTEN`? (ignored)",
        ]
    );
}

/// The variables that Kubernetes sets in every pod if there are Services `quorate` and
/// `quorate-http`.
#[test]
fn variables_of_services_are_ignored() {
    let mut sources = file("");
    for (name, value) in [
        ("QUORATE_SERVICE_HOST", "10.0.0.1"),
        ("QUORATE_SERVICE_PORT", "7379"),
        ("QUORATE_SERVICE_PORT_RESP", "7379"),
        ("QUORATE_PORT", "tcp://10.0.0.1:7379"),
        ("QUORATE_PORT_7379_TCP", "tcp://10.0.0.1:7379"),
        ("QUORATE_PORT_7379_TCP_PROTO", "tcp"),
        ("QUORATE_PORT_7379_TCP_PORT", "7379"),
        ("QUORATE_PORT_7379_TCP_ADDR", "10.0.0.1"),
        ("QUORATE_HTTP_SERVICE_HOST", "10.0.0.2"),
        ("QUORATE_HTTP_PORT", "tcp://10.0.0.2:7579"),
        // A variable for a key is still used.
        ("QUORATE_WEIGHT", "3"),
    ] {
        sources.env.push((name.to_owned(), value.to_owned()));
    }
    let Checked { settings, warnings } = Settings::load(&sources).unwrap();
    assert_eq!(warnings, []);
    assert_eq!(settings.weight, 3);
}

#[test]
fn wrong_words_on_the_command_line_are_refused() {
    let mut sources = file("");
    sources.set.extend(["n".to_owned(), "wieght=2".to_owned()]);
    let found = problems(&sources);
    assert!(found[0].contains("`--set n` has no value"), "{found:?}");
    assert!(found[1].ends_with("did you mean `weight`?"), "{found:?}");
}

#[test]
fn impossible_quorums_are_refused_where_they_are_written() {
    assert_eq!(
        problem("n = 3\nr = 4"),
        "quorate.toml:3: r = 4: a read can wait for 1 to n = 3 replies; write r = 2, a majority"
    );
    assert_eq!(
        problem("n = 5\n\nw = 6"),
        "quorate.toml:4: w = 6: a write can wait for 1 to n = 5 acknowledgements; write w = 3, \
         a majority"
    );
    assert!(problem("r = 0").contains("r = 0"));
    // Only the cause is reported, not the errors that follow from it.
    assert!(problem("n = 99\nr = 40").contains("n = 99"));
}

#[test]
fn doubtful_quorums_cause_warnings() {
    let found = warnings("n = 3\nr = 1\nw = 2");
    assert_eq!(found.len(), 1);
    assert!(found[0].starts_with("quorate.toml:3: r + w = 3 is not more than n = 3: a read may"));
    let found = warnings("n = 4");
    assert_eq!(found.len(), 1);
    assert!(found[0].contains("as does n = 3"), "{found:?}");
    assert_eq!(warnings("n = 4\nr = 1\nw = 4"), Vec::<String>::new());
    assert_eq!(warnings("n = 1"), Vec::<String>::new());
    assert_eq!(warnings("n = 5"), Vec::<String>::new());
}

#[test]
fn the_memory_limit_is_a_size_or_a_part_of_what_there_is() {
    let limit = |text: &str| {
        load(&format!("max_memory = {text}"))
            .unwrap()
            .settings
            .max_memory
    };
    assert_eq!(
        limit("\"50%\"").bytes(Some(8 << 30)),
        Some((8 << 30) / 100 * 50)
    );
    assert_eq!(limit("\"50%\"").bytes(None), None);
    assert_eq!(limit("\"1GiB\"").bytes(None), Some(1 << 30));
    assert_eq!(limit("0").bytes(Some(8 << 30)), None);
    // A part is never less than a node needs.
    assert_eq!(limit("\"1%\"").bytes(Some(1 << 30)), Some(MEMORY_MIN));
    let small = problem("max_memory = \"10MiB\"");
    assert!(
        small.contains("at least 64MiB, or 0 for no limit"),
        "{small}"
    );
    for part in ["0%", "150%", "-1%", "%", "0.5%"] {
        let found = problem(&format!("max_memory = \"{part}\""));
        assert!(found.contains("1% to 100%"), "{found}");
    }
}

#[test]
fn protected_mode_requires_a_password_and_warns_without_tls() {
    let open = "resp_listen = \"0.0.0.0:7379\"\n";
    let found = problem(open);
    assert!(
        found.starts_with("quorate.toml:2: resp_listen = \"0.0.0.0:7379\": "),
        "{found}"
    );
    for way in [
        "QUORATE_RESP_PASSWORD=PASSWORD",
        "protected_mode = false",
        "resp_listen = \"127.0.0.1:7379\"",
    ] {
        assert!(found.contains(way), "{found}");
    }
    let tls = "resp_tls_cert = \"c\"\nresp_tls_key = \"k\"\n";
    for no_login in [tls, "resp_password = ''"] {
        assert!(problem(&format!("{open}{no_login}")).contains("protected mode"));
    }
    for login in ["resp_password_file", "acl_file", "resp_password"] {
        let guarded = format!("{open}{login} = '$argon2id$'\n");
        assert!(warnings(&guarded).concat().contains("has no TLS"));
        assert_eq!(warnings(&format!("{guarded}{tls}")), [""; 0]);
    }
    assert!(load("resp_listen = \"[::1]:1\"").is_ok());
    assert!(load("resp_listen = \"\"").is_ok());
}

#[test]
fn no_message_shows_the_password() {
    for text in [
        "resp_password = hunter2",
        "resp_password = \"hunter2",
        "resp_password = ['hunter2']",
        "resp_password = 'hunter2'\nresp_password_file = 'p'",
    ] {
        let found = problems(&file(text)).concat();
        assert!(!found.contains("hunter2"), "{found}");
    }
    let shown = format!("{:?}", load("resp_password = 'hunter2'"));
    assert!(shown.contains("write its hash") && !shown.contains("hunter2"));
}

#[test]
fn a_sentinel_for_other_machines_needs_one_address_for_them() {
    let with = |list: &str| {
        format!("protected_mode = false\nsentinel_listen = \"10.0.0.5\"\nresp_listen = {list}")
    };
    assert!(load(&with(r#"["127.0.0.1", "10.0.0.5"]"#)).is_ok());
    assert!(problem(&with(r#"["127.0.0.1", "::1"]"#)).contains("could not reach"));
    assert!(problem(&with(r#"["10.0.0.5", "10.0.0.5:26379"]"#)).contains("same address"));
}

#[test]
fn a_certificate_or_key_alone_is_refused() {
    let found = problem("resp_tls_cert = \"c\"");
    assert!(
        found.contains("write resp_tls_key too, or neither"),
        "{found}"
    );
    let found = problem("resp_tls_key = \"k\"");
    assert!(
        found.contains("write resp_tls_cert too, or neither"),
        "{found}"
    );
}

#[test]
fn addresses_that_cannot_work_are_refused() {
    let found = problem("quic_listen = \"0.0.0.0:7479\"");
    assert!(
        found.contains("quic_advertise = \"10.0.0.5:7479\""),
        "{found}"
    );
    assert!(load("quic_listen = \"0.0.0.0:7479\"\nquic_advertise = \"10.0.0.5:7479\"").is_ok());
    assert!(problem("quic_advertise = \"[::]:7479\"").contains("cannot connect"));
    assert!(problem("quic_advertise = \"10.0.0.5:0\"").contains("cannot connect"));
    assert!(problem("http_listen = \"127.0.0.1:7379\"").contains("another port"));
}

#[test]
fn messages_stay_on_one_line_and_short() {
    let long = "x".repeat(10_000);
    let found = problem(&format!("role = \"\"\"\n{long}\n\"\"\""));
    assert!(found.len() < 300, "{found}");
    let found = problem(&format!("{long} = 1"));
    assert!(found.len() < 300, "{found}");
}

#[test]
fn to_toml_holds_what_was_chosen_and_no_more() {
    let text = settings("n = 3\nr = 2\nzone = \"b\"").to_toml();
    let lines: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(
        lines,
        [
            "",
            "node = \"a\"",
            "zone = \"b\"",
            "ca_file = \"ca\"",
            "cert_file = \"cert\"",
            "key_file = \"key\"",
            "r = 2",
        ]
    );
}

fn assignment() -> impl Strategy<Value = (&'static str, String)> {
    let durations =
        || select(vec!["100ms", "1s", "59s", "1m"]).prop_map(|text| format!("{text:?}"));
    let texts = || "[ -}äß\u{1}\u{7f}]{1,12}".prop_map(|text| toml_text(&text));
    let addresses =
        || (1u8.., 1u16..).prop_map(|(host, port)| format!("\"127.0.0.{host}:{port}\""));
    let named =
        |name: &'static str, value: BoxedStrategy<String>| value.prop_map(move |v| (name, v));
    prop_oneof![
        named("cluster", "\"[a-z0-9._-]{1,63}\"".boxed()),
        named("zone", "\"[a-z]{0,9}\"".boxed()),
        named("weight", (1u32..=1000).prop_map(|w| w.to_string()).boxed()),
        named(
            "role",
            select(vec!["\"proxy\"".to_owned(), "\"member\"".to_owned()]).boxed()
        ),
        named("data_dir", texts().boxed()),
        named("resp_socket", texts().boxed()),
        named("admin_socket", texts().boxed()),
        named("n", (4u8..=16).prop_map(|n| n.to_string()).boxed()),
        named("r", (1u8..=3).prop_map(|r| r.to_string()).boxed()),
        named("w", (1u8..=3).prop_map(|w| w.to_string()).boxed()),
        named(
            "partitions",
            (0u32..=15).prop_map(|p| (1 << p).to_string()).boxed()
        ),
        named("quic_listen", addresses().boxed()),
        named("quic_advertise", addresses().boxed()),
        named(
            "seeds",
            prop::collection::vec(addresses(), 0..4)
                .prop_map(|s| format!("[{}]", s.join(",")))
                .boxed()
        ),
        named("client_timeout", durations().boxed()),
        named("gossip_interval", durations().boxed()),
        named(
            "max_value_bytes",
            (1u64..=1 << 29).prop_map(|b| b.to_string()).boxed()
        ),
        named(
            "max_memory",
            prop_oneof![
                (MEMORY_MIN..1 << 50).prop_map(|b| format!("\"{b}\"")),
                (1u8..=100).prop_map(|part| format!("\"{part}%\"")),
            ]
            .boxed()
        ),
    ]
}

/// Writes a literal string if TOML allows it, so that our own quoting is not tested with itself.
fn toml_text(text: &str) -> String {
    let literal = text.chars().all(|c| c != '\'' && !c.is_control());
    if literal {
        format!("'{text}'")
    } else {
        "\"\\u0001\\\"\\\\\"".to_owned()
    }
}

proptest! {
    #[test]
    fn to_toml_is_read_back_as_the_same_settings(
        assignments in prop::collection::vec(assignment(), 0..12),
    ) {
        // A file can contain each key only once.
        let unique: BTreeMap<_, _> = assignments.into_iter().collect();
        let lines = unique.iter().map(|(name, value)| format!("{name} = {value}\n"));
        let text: String = lines.collect();
        let first = settings(&text);
        let again = Settings::load(&Sources {
            file: Some((PathBuf::from("again.toml"), first.to_toml())),
            ..Sources::default()
        });
        prop_assert_eq!(again.map(|checked| checked.settings), Ok(first));
    }

    #[test]
    fn any_text_is_loaded_or_refused(text: String, name: String, value: String) {
        let mut sources = file(&text);
        sources.env.push((format!("QUORATE_{name}"), value.clone()));
        sources.set.push(format!("{name}={value}"));
        drop(Settings::load(&sources));
    }
}

#[test]
fn only_reloadable_keys_are_reloaded() {
    for name in super::key::RELOADABLE {
        assert!(keys().any(|key| key.name == name), "{name}");
    }
    let before = settings("");
    let mut after = settings("n = 5\nlog = \"debug\"\nconnections_max = 7\n");
    assert_eq!(
        before.changes(&after),
        [("n", false), ("connections_max", true), ("log", true)]
    );
    let mut reloaded = before.clone();
    reloaded.reload(&after);
    assert_eq!(reloaded.changes(&after), [("n", false)]);
    after.reload(&before);
    assert_eq!(before.changes(&after), [("n", false)]);
}
