//! `acl_file`, with redis-server as the control.

use std::fs;

use quorate::command::{ACL_CATEGORIES, CommandFacts, commands};
use redis::{Connection, Value};
use support::redis_server::Redis;
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, SCRIPT_TIMEOUT, call, connect, eventually,
    expect, quorate, signal, skipped,
};
use tempfile::NamedTempFile;

#[test]
#[ignore = "slow: real processes"]
fn every_command_is_allowed_and_denied_as_in_redis() {
    let by_category =
        ACL_CATEGORIES.map(|name| [format!("~* &* +@{name}"), format!("~* &* +@all -@{name}")]);
    let all_rules = Vec::from_iter(
        RULES
            .map(str::to_owned)
            .into_iter()
            .chain(by_category.into_iter().flatten()),
    );
    let lines = all_rules
        .iter()
        .enumerate()
        .map(|(user, rules)| format!("user u{user} on >pw {rules}\n"));
    let file = saved(&String::from_iter(lines));
    let Some(redis) = Redis::start_with(&["--aclfile", file.path().to_str().unwrap()]) else {
        return skipped("rights of users", "redis-server is not installed");
    };
    let cluster = start(1, &file);
    let requests = requests(&mut connect(&redis.address));
    let (mut wrong, mut denied) = (Vec::new(), 0);
    for (user, rules) in all_rules.iter().enumerate() {
        let mut both = [&redis.address, &cluster.nodes[0].resp]
            .map(|address| (address, log_in(address, &format!("u{user}"))));
        // The keys make no difference to a user who has them all.
        for request in requests
            .iter()
            .filter(|request| user < RULES.len() || !request.contains(" b"))
        {
            let [theirs, ours] = both.each_mut().map(|(address, connection)| {
                let reply = call(connection, request);
                if ["subscribe", "monitor", "multi", "quit", "reset"]
                    .iter()
                    .any(|word| request.contains(word))
                {
                    *connection = log_in(address, &format!("u{user}"));
                }
                let is_denied = reply.contains("NOPERM") || reply.contains("SORT denied");
                (is_denied && reply.contains("permissions")).then(|| {
                    ["' command", "key", "channel", "BY option", "GET option"]
                        .into_iter()
                        .find(|word| reply.contains(word))
                })
            });
            denied += usize::from(theirs.is_some());
            if theirs != ours {
                wrong.push(format!("{rules}: {request}: {ours:?}, not {theirs:?}"));
            }
        }
    }
    assert!(
        wrong.is_empty() && denied > 5_000,
        "{denied} denied; {wrong:#?}"
    );
}

#[test]
#[ignore = "slow: real processes"]
fn rights_hold_in_transactions_and_in_scripts_on_any_node() {
    let file = saved("user shop on >pw ~shop:* &shop +@all -@dangerous -del +sort");
    let mut cluster = start(3, &file);
    // A proxy leaves the scripts of a busy key to its homes, which know no user `blog`.
    let other = saved("user blog on >pw ~shop:* &shop +@all -@dangerous -del");
    cluster.join_with(
        1,
        &[
            ("QUORATE_ROLE", "proxy"),
            ("QUORATE_ACL_FILE", other.path().to_str().unwrap()),
        ],
    );
    eventually("the doctor sees both files", PATIENCE, || {
        cluster
            .doctor(0)
            .0
            .contains("acl_file differs between node-3")
            && cluster.settled()
    });
    let mut admin = cluster.connect(0);
    call(&mut admin, "SET secret kept");
    std::thread::scope(|scope| {
        for (node, user) in cluster.nodes.iter().zip(["shop", "shop", "shop", "blog"]) {
            scope.spawn(move || {
                let mut client = log_in(&node.resp, user);
                for _ in 0..100 {
                    let script = "EVAL redis.call('incr',KEYS[1])return(redis.pcall('del',KEYS[1])) 1 shop:count";
                    expect(&mut client, script, "ACL failure");
                }
            });
        }
    });
    expect(&mut admin, "GET shop:count", "400");
    let mut shop = log_in(&cluster.nodes[1].resp, "shop");
    try_scripts(&mut shop);
    for request in [
        "RPUSH shop:ids et;SORT shop:ids ALPHA GET secr*",
        "MULTI;SORT shop:ids ALPHA GET secr*;INCR shop:n;EXEC",
        "EVAL return(redis.call('sort',KEYS[1],'alpha','get','secr*')) 1 shop:ids",
    ] {
        expect(&mut shop, request, "GET option of SORT denied");
    }
    expect(
        &mut shop,
        "SORT shop:ids ALPHA STORE by STORE secret",
        "NOPERM",
    );
    expect(&mut shop, "QUORATE FETCH shop:page TAGS 1 shop:all", "miss");
    expect(
        &mut shop,
        "QUORATE INVALIDATE TAGS shop:all blog:all",
        "NOPERM",
    );
    expect(
        &mut shop,
        "EVAL return(tostring(redis.acl_check_cmd('get','secret'))) 0",
        "false",
    );
    expect(
        &mut shop,
        "MULTI;INCR shop:count;SET secret 1;EXEC",
        "discarded",
    );
    expect(&mut admin, "GET shop:count", "400");
    expect(&mut admin, "GET secret", "kept");
    expect(&mut cluster.connect(1), "ACL LOG", "lua");
}

#[test]
#[ignore = "slow: real processes"]
fn a_new_file_applies_to_open_connections() {
    let text = |rest| {
        format!("\u{feff}# users\r\nuser default off\r\nuser admin on >pw ~* &* +@all\r\n{rest}")
    };
    let file = saved(&text(
        "user shop on >pw >next ~a ~b &a &b +@all\nuser blog on >pw +@all",
    ));
    let mut cluster = start(1, &file);
    let address = cluster.nodes[0].resp.clone();
    expect(&mut connect(&address), "GET a", "NOAUTH");
    expect(&mut connect(&address), "AUTH shop wrong", "WRONGPASS");
    expect(
        &mut connect(&address),
        "HELLO 2 AUTH shop next;ACL WHOAMI",
        "shop",
    );
    let [
        mut admin,
        mut blog,
        mut shop,
        mut queued,
        mut stays,
        mut goes,
    ] = ["admin", "blog", "shop", "shop", "shop", "shop"].map(|user| log_in(&address, user));
    expect(&mut queued, "MULTI;SET a new;SET b new", "QUEUED");
    call(&mut stays, "SUBSCRIBE a");
    call(&mut goes, "SUBSCRIBE b");
    expect(&mut admin, "ACL SETUSER x", "acl_file");

    fs::write(&file, text("user shop on +gett")).unwrap();
    signal(cluster.nodes[0].pid, "-HUP");
    eventually("it is refused", PATIENCE, || {
        cluster.log(0).contains("line 4, word 4: `+gett`")
    });
    expect(&mut blog, "ACL WHOAMI", "blog");
    assert_eq!(
        quorate(&["run", "--config", cluster.nodes[0].config.to_str().unwrap()])
            .status
            .code(),
        Some(78)
    );

    fs::write(&file, text("user shop on >next ~a &a +@all")).unwrap();
    signal(cluster.nodes[0].pid, "-HUP");
    for closed in [&mut blog, &mut goes] {
        assert!(!closed.recv_response().unwrap_err().is_timeout());
    }
    expect(&mut queued, "EXEC", "NOPERM");
    expect(&mut admin, "EXISTS a b", "int(1)");
    expect(&mut admin, "PUBLISH a text", "int(1)");
    expect(&mut admin, "ACL GETUSER shop", "~a");
    expect(
        &mut admin,
        "ACL LIST",
        "user default off resetchannels -@all",
    );
    expect(&mut admin, "ACL DRYRUN shop GET b", "'b' key");
    expect(&mut admin, "ACL LOG 1", "multi");
    expect(&mut admin, "INFO stats", "acl_access_denied_key:1");

    cluster.take_over(0);
    eventually("it has taken over", PATIENCE, || {
        cluster.log(0).contains("found an image") && cluster.settled()
    });
    expect(&mut shop, "GET a", "new");
    expect(&mut shop, "GET b", "NOPERM");
    expect(&mut shop, "RESET;GET a", "NOAUTH");
    expect(&mut admin, "CLIENT KILL USER shop", "int(1)");
}

/// Forbidden commands, on each path that a script can take.
fn try_scripts(shop: &mut Connection) {
    for keys in ["0", "1 shop:a", "2 shop:a shop:b"] {
        for words in [
            "'get','secret'",
            "'set','secret',1",
            "'copy','secret','shop:a'",
            "'georadius','shop:a',1,1,1,'m','store','secret'",
            "'flushall'",
            "'publish','blog',1",
        ] {
            let script = format!("return(redis.call({words}))");
            let name = quorate::command::script_name(script.as_bytes());
            for request in [
                format!("EVAL {script} {keys}"),
                format!("EVALSHA {name} {keys}"),
            ] {
                for (before, after) in [
                    ("", ""),
                    ("MULTI;", ";EXEC"),
                    ("MULTI;INCR shop:n;", ";EXEC"),
                ] {
                    expect(shop, &format!("{before}{request}{after}"), "ACL failure");
                }
            }
        }
        expect(
            shop,
            &format!("EVAL return(redis.call('get','shop:count')) {keys}"),
            "400",
        );
    }
}

/// Requests for all commands and subcommands that Redis has too, with the keys or channels `a` and `b` in each place.
fn requests(redis: &mut Connection) -> Vec<String> {
    let mut requests = Vec::from_iter(SPECIAL.split(';').map(str::to_owned));
    for facts in commands() {
        let (info,): (Option<Vec<Value>>,) = redis::cmd("COMMAND")
            .arg(&["INFO", facts.name])
            .query(redis)
            .unwrap();
        let Some(info) = info else { continue };
        let subcommands = info[9].as_sequence().unwrap();
        for (first, second) in [("a", "a"), ("a", "b"), ("b", "a")] {
            requests.push(request(facts, first, second));
            for info in subcommands.iter().map(|info| info.as_sequence().unwrap()) {
                let (name, arity): (String, isize) =
                    redis::from_redis_value(Value::Array(info[..2].to_vec())).unwrap();
                if !UNKNOWN_HERE.split(' ').any(|unknown| unknown == name) {
                    requests.push(
                        name.replace('|', " ")
                            + &format!(" {first}").repeat(arity.unsigned_abs() - 2),
                    );
                }
            }
        }
    }
    requests.sort();
    requests.dedup();
    requests
}

fn request(facts: &CommandFacts, first: &str, second: &str) -> String {
    let name = facts.name;
    match (facts.flags.contains(&"movablekeys"), facts.first_key) {
        _ if ["blmpop", "bzmpop"].contains(&name) => format!("{name} x 2 {first} {second} left"),
        _ if name == "xread" => format!("xread streams {first} {second} x x"),
        _ if name == "xreadgroup" => format!("xreadgroup group g c streams {first} {second} x x"),
        _ if name == "auth" => "auth x y z".to_owned(),
        _ if name.starts_with("sort") => format!("{name} {first} alpha store {second}"),
        _ if name == "georadius" => format!("{name} {first} 1 1 1 m store {second}"),
        _ if name == "georadiusbymember" => format!("{name} {first} x 1 m storedist {second}"),
        (true, 0) if facts.group != "scripting" => format!("{name} 2 {first} {second} left"),
        (true, _) => format!("{name} {first} 2 {second} a"),
        (false, _) => {
            let count =
                usize::from(facts.arity.unsigned_abs()) + 2 * usize::from(facts.last_key < 0);
            Vec::from_iter(
                [name]
                    .into_iter()
                    .chain([first, second].into_iter().cycle())
                    .take(count),
            )
            .join(" ")
        }
    }
}

fn saved(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    file
}

fn start(nodes: u16, file: &NamedTempFile) -> Cluster {
    let setting = format!("acl_file={}", file.path().display());
    let cluster = Cluster::start(
        nodes,
        &[&setting, FEW_PARTITIONS, LOAD_TIMEOUT, SCRIPT_TIMEOUT],
    );
    eventually("it has a ring", PATIENCE, || {
        cluster.metric(0, "quorate_ring_epoch") > Some(0) && cluster.settled()
    });
    cluster
}

fn log_in(address: &str, user: &str) -> Connection {
    let mut connection = connect(address);
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    expect(&mut connection, &format!("AUTH {user} pw"), "ok");
    connection
}

const RULES: [&str; 11] = [
    "",
    "+@all",
    "+@all ~a* &a*",
    "+@all %R~a %W~b &b",
    "+@all ~[^b] %R~b",
    "+@all ~a %W~b",
    "+@all %R~* %W~b",
    "+@all ~a (+sort %R~*)",
    "+@all %R~? %W~a %R~b %W~b",
    "+@read ~a (+@write ~b) (+@pubsub &a)",
    "allkeys +@fast -select +select|1 +client -client|id +config|get +command -command|count +get|a -@string",
];
const SPECIAL: &str = "set b v get;set b get;set b v nx;bitfield b get u8 0;bitfield b set u8 0 1;bitfield b overflow sat get u8 0;\
    bitfield b get u8;select 1;select 0;psubscribe a*;psubscribe a?;subscribe a b;get;client nothing;zunion 9 b;eval x 9 b;\
    xread streams a 0;xread count 1 streams a b 0 0;xread streams b 0;xreadgroup group g c streams a >;xreadgroup group a a streams b >;\
    sort a by w*;sort a by nosort;sort_ro a get #;sort a get o* by w*;sort a by w* store a;sort a by store get b";
/// Also those that would change the users of Redis.
const UNKNOWN_HERE: &str = "acl|load acl|save latency|graph latency|histogram memory|doctor \
    memory|malloc-stats memory|purge module|load module|loadex module|unload script|debug";
