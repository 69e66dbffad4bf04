//! Values as people write them, in the file, in the environment and on the command line.

use super::{file, problem, problems, settings, warnings};
use crate::problem::variable;
use crate::value::quote;
use crate::{Settings, Sources};

/// A key, a value as TOML, and its spellings with `|` between them.
#[rustfmt::skip]
const READ: &[(&str, &str, &str)] = &[
    ("max_memory", r#""4GiB""#, "4GiB|4gb|4Gb|4Gi|4gib|4 GIB|4096Mi|4294967296|4_294_967_296 bytes"),
    ("max_memory", r#""3906250KiB""#, "4GB|4G|4g|4000M|4e9|4000000kB"),
    ("max_memory", r#""1536MiB""#, "1.5GiB|1.5 gb"),
    ("max_memory", r#""512MiB""#, ".5Gi|512Mi|512mb"),
    ("max_memory", r#""62.5%""#, "62.5%| 62.50 % "),
    ("max_memory", r#""0""#, "0|unlimited"),
    ("hint_window", r#""1h30m""#, "1h30m|1h 30m|90min|1.5h|90 Minutes|1H30M|5400 sec|1 hour, 30 minutes"),
    ("hint_window", r#""7d""#, "1w|7 days"),
    ("request_timeout", r#""500ms""#, "0.5s|.5s|500 MS|500 milliseconds|500000us"),
    ("client_timeout", r#""0s""#, "0|0s"),
    ("sloppy", "false", "false|False|NO|off|0|disabled"),
    ("slowlog_keys", "true", "TRUE|yes|On|1"),
    ("connections_max", "50000", "50000|50_000| 50000 "),
    ("w", r#""majority""#, "Majority|quorum"),
    ("log", r#""warn""#, "WARN|warning"),
    ("log", r#""info,quorate::node=debug""#, "INFO, quorate::node = Debug,"),
    ("log_format", r#""json""#, "JSON|Json "),
    ("eviction", r#""s3-fifo""#, "allkeys-lru|ALLKEYS_LFU|S3FIFO"),
    ("eviction", r#""none""#, "noeviction|None"),
    ("eviction", r#""volatile""#, "volatile-ttl"),
    ("resp_level", r#""one/local_quorum""#, "ONE / Local-Quorum"),
    ("birth", r#"["a", "b", "c"]"#, "a,b,c|a, b, c,|a b  c|a;b;c|a\nb\r\nc|[a, b, c]|['a','b','c']|\"a\", \"b\", \"c\""),
    ("seeds", r#"["[::1]:7479"]"#, "[::1]:7479|[::1]|::1|[[::1]:7479]"),
    ("seeds", r#"["[::1]:7479", "[::1]:7479"]"#, "[::1],[::1]"),
    ("seeds", r#"["a.example:7479", "b:1"]"#, "a.example b:1|a.example:7479,,b:1"),
    ("seeds", "[]", "|[]| , "),
    ("resp_listen", r#""127.0.0.1:7379""#, "localhost|LocalHost:7379|7379|127.0.0.1"),
    ("resp_listen", r#""127.0.0.2:1""#, "127.0.0.2 : 1|[127.0.0.2]:1|[\"127.0.0.2:1\"]|127.0.0.2:1,"),
    ("resp_listen", r#"["127.0.0.1:7379", "[::1]:7379"]"#,
        "127.0.0.1:7379,[::1]:7379|localhost, ::1|127.0.0.1 ::1|[localhost, [::1]:7379]|[\"127.0.0.1\", \"::1\"]"),
    ("resp_listen", r#""""#, "|off|0"),
    ("http_listen", r#""0.0.0.0:7579""#, ":7579|*:7579|0.0.0.0"),
    ("http_listen", r#""[::]:7579""#, "::|[::]|:::7579"),
    ("http_listen", r#""""#, "|off|None|0"),
    ("quic_advertise", r#""[fd00::5]:7479""#, "fd00::5|[fd00::5]|fd00:0:0:0:0:0:0:5:7479"),
    ("quic_advertise", r#""10.0.0.5:7479""#, "10.0.0.5|[10.0.0.5]"),
    ("keyspace_evict", r#"["page:=first", "lock:=never"]"#,
        "page:=first, lock:=never|page:* = First,lock:* = NEVER|page:=first lock:=never|page:=first; lock:=never;\
        |[\"page:=first, lock:=never\"]|[\"page:=first\", \" lock:=never\"]"),
    ("keyspace_evict", r#"["'a* '=never", "id=7 b=first"]"#, "'a* '=never, id=7 b=first"),
    ("keyspace_conflict", r#"["a=set", "b=counter"]"#, "a=Set, b*=counter"),
    ("keyspace_levels", r#"["a=one/all", "b=all"]"#, "a = one / all b = ALL"),
    ("keyspace_sloppy", r#"["a=false", "b=true"]"#, "a=no, b=On"),
];

/// A key, a part of the message, and the spellings that get it.
#[rustfmt::skip]
const REFUSED: &[(&str, &str, &str)] = &[
    ("max_memory", "ambiguous", "1,5GiB|1,500MB|1 5GB"),
    ("max_memory", "is not a unit", "4Gbit|4x"),
    ("max_memory", "a unit is missing", "0.8"),
    ("max_memory", "too large", "99999999TiB|18446744073709551615.5B"),
    ("hint_window", "a unit is missing", "90|1h30"),
    ("hint_window", "is not a unit", "1 month|3parsecs"),
    ("hint_window", "not negative", "-1s|soon|"),
    ("quic_advertise", "use brackets", "::1:7479|fd00::5:7479"),
    ("quic_advertise", "four numbers", "10.0.5|10.0.0.256|010.0.0.5"),
    ("resp_listen", "twice", "127.0.0.1,localhost:7379|::1,[::1]:7379|127.0.0.1,::ffff:127.0.0.1"),
    ("resp_listen", "overlap", "127.0.0.1,0.0.0.0|:7379,::|::,127.0.0.1"),
    ("resp_listen", "the list is empty", "[]|,|[\"\"]"),
    ("resp_listen", "a port without a host", "127.0.0.2 6379|7379,7380"),
    ("resp_listen", "is no address", "127.0.0.1,off"),
    ("resp_listen", "URL", "redis://:hunter2@a:1|127.0.0.1,redis://:hunter2@a:1"),
    ("resp_listen", "protected mode", "127.0.0.1,10.0.0.5|10.0.0.5,127.0.0.1"),
    ("resp_listen", "the same address", "127.0.0.1,127.0.0.1:7579"),
    ("seeds", "URL", "redis://:hunter2@a:1"),
    ("seeds", "port", "a:0|a:|a:65536|a 7479|:1"),
    ("data_dir", "only a shell expands", "~/q"),
    ("keyspace_evict", "names no prefix", "*=never|=never"),
    ("keyspace_evict", "has no `=`", "lock:|a, b=never"),
    ("keyspace_evict", "unknown word", "lock:=nevr"),
];

fn in_each_place(key: &str, spelling: &str) -> [Sources; 3] {
    let mut environment = file("");
    let mut flag = file("");
    environment.env.push((variable(key), spelling.to_owned()));
    flag.set.push(format!("{key}={spelling}"));
    [
        file(&format!("{key} = {}", quote(spelling))),
        environment,
        flag,
    ]
}

#[test]
fn each_spelling_has_its_value_in_each_place() {
    for (key, value, spellings) in READ {
        for sources in spellings
            .split('|')
            .flat_map(|spelling| in_each_place(key, spelling))
        {
            let all = Settings::load(&sources).unwrap().settings.all();
            let (_, read) = all.iter().find(|(name, _)| name == key).unwrap();
            assert_eq!(read, value, "{sources:?}");
        }
    }
}

#[test]
fn what_is_wrong_or_ambiguous_is_refused_with_its_cause() {
    for (key, cause, spellings) in REFUSED {
        for sources in spellings
            .split('|')
            .flat_map(|spelling| in_each_place(key, spelling))
        {
            let found = problems(&sources).concat();
            assert!(
                found.contains(cause) && !found.contains("hunter2"),
                "{found}"
            );
        }
    }
}

#[test]
fn the_advertised_port_is_that_of_the_listener() {
    let settings = settings("quic_listen = \":9000\"\nQuic-Advertise = \"10.0.0.5\"");
    assert_eq!(settings.quic_advertise().to_string(), "10.0.0.5:9000");
}

#[test]
fn keys_and_formats_of_other_programs_are_named_without_their_secrets() {
    for (text, cause) in [
        ("port = 6379", "`resp_listen`"),
        ("log_level = \"info\"", "`log`"),
        ("requirepass = \"hunter2\"", "`resp_password`"),
        ("requirepass hunter2", "redis.conf"),
        ("password: hunter2", "YAML"),
        ("{\"password\": \"hunter2\"}", "JSON"),
        ("hunter2", "quorate.toml:2"),
    ] {
        let found = problems(&file(text)).concat();
        assert!(
            found.contains(cause) && !found.contains("hunter2"),
            "{found}"
        );
    }
    assert!(problem("maxmemory = 0\nmax_memory = 0").contains("two spellings"));
}

#[test]
fn sizes_and_rules_are_explained() {
    let explained =
        settings("max_memory = \"4GB\"\nkeyspace_evict = \" lock:* = never\"").explain();
    assert!(explained[0].1.starts_with("4000000000 bytes"));
    assert_eq!(explained[1].1, "never for keys that begin with \"lock:\"");
    assert!(warnings("keyspace_evict = \"*:lock=never\"")[0].contains("no pattern"));
}
