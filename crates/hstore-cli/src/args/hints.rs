//! Names hstore's equivalent of the commands and options that other clients have.

use std::ffi::OsString;

/// Commands, separated by `|`, and what to use instead.
const COMMANDS: &[(&str, &str)] = &[
    (
        "incrbyfloat|getset|setrange",
        "read the value with `get`, then write the new one with `cas KEY --if-value OLD NEW`",
    ),
    (
        "eval|evalsha|fcall|script",
        "add a WebAssembly function with `function add`, and call it with `change KEY FUNCTION`",
    ),
    ("setnx", "use `set KEY VALUE --if-absent`"),
    ("setex|psetex", "use `set KEY VALUE --ttl TIME`"),
    ("pexpire|expireat|pexpireat|getex", "use `expire KEY TIME`"),
    ("pttl|expiretime", "use `ttl KEY`"),
    ("persist", "set the key again without --ttl"),
    (
        "mset|msetnx|multi|discard|getdel",
        "use `txn`, as in txn 'then set a 1' 'then set b 2'",
    ),
    ("flushall|flushdb", "use `delete '' --prefix`"),
    ("dbsize", "`status` shows the number of keys"),
    ("rename|renamenx|move", "use `mv FROM TO`"),
    ("copy", "use `cp FROM TO`"),
    ("randomkey|dir", "use `ls` or `keys`"),
    ("rm", "use `delete KEY`"),
    (
        "select",
        "there is one key space; separate applications with key prefixes",
    ),
    (
        "type|strlen|getrange|dump",
        "every value is a byte string; use `get KEY`",
    ),
    (
        "hset|hmset|hget|hmget|hgetall|hdel|hkeys|lpush|rpush|lpop|rpop|lrange|llen|sadd|srem|\
         smembers|zadd|zrem|zrange|xadd|xread",
        "store each element under its own key, as in `set KEY/FIELD VALUE`, and use `scan KEY/`",
    ),
    (
        "subscribe|psubscribe|publish|monitor",
        "use `watch KEY --prefix` to receive changes, and `set` to make them",
    ),
    ("save|bgsave", "use `snapshot save FILE`"),
    (
        "shutdown|stop|start|join|kill|restart",
        "nodes are managed with `hstore-server`",
    ),
    ("acl", "use `user` and `role`"),
    ("cluster", "use `nodes` or `member`"),
    (
        "endpoint",
        "use `doctor` for health, `nodes` or `status` for status, and `hash` for hashkv",
    ),
    ("move-leader", "use `leader transfer NODE`"),
    ("defrag", "use `compact --wait`, or `etcdctl defrag`"),
    ("check", "use `bench` or `doctor`"),
    (
        "make-mirror",
        "use `export` and `import`, or `hstore-server import-etcd`",
    ),
];

/// Options, separated by `|`, and what to use instead.
const OPTIONS: &[(&str, &str)] = &[
    (
        "-a|--pass|--password|--askpass",
        "pass --user NAME, and enter the password or set HSTORE_PASSWORD",
    ),
    (
        "--new-user-password|--interactive",
        "the input comes from a prompt or standard input",
    ),
    ("-u|-s", "use -h HOST:PORT"),
    (
        "--tls|--insecure|--insecure-transport|--insecure-skip-tls-verify",
        "use -h https://HOST, and --cacert FILE to trust the server",
    ),
    ("--dial-timeout", "use --timeout"),
    ("--scan|--pattern", "use `keys PATTERN`"),
    ("--pipe", "pipe commands to hstore-cli, or use `import`"),
    ("-x", "pass - as the value to read it from standard input"),
    ("--hex", "use --base64"),
    (
        "--from-key",
        "select keys with --prefix, or all keys with `scan ''`",
    ),
    ("--count-only", "count the lines of `keys PATTERN`"),
    (
        "--print-value-only",
        "use -o raw, which separates each key from its value with a tab",
    ),
    (
        "--sort-by|--order",
        "keys are listed in ascending order; sort the output of -o json",
    ),
    ("--prev-kv", "use `history KEY`, or `watch --prev`"),
    ("--ignore-value", "use `expire KEY TIME`"),
    ("--ignore-lease", "use --keep-ttl"),
    ("--physical", "use `compact --wait`"),
    (
        "--peer-urls",
        "use `member add ADDRESS`, or `member update NODE --peer ADDRESS`",
    ),
];

/// Returns advice for a command line that is valid only in another client.
pub(super) fn find(command: &str, flags: &[&str], operands: &[OsString]) -> Option<String> {
    if let Some(advice) = look_up(COMMANDS, command) {
        return Some(format!("there is no command `{command}`; {advice}"));
    }
    for flag in flags {
        if let Some(advice) = look_up(OPTIONS, flag) {
            return Some(format!("there is no option `{flag}` here; {advice}"));
        }
    }
    let is_dashed = |flag: &&str| flag.len() > 2 && !flag.starts_with("--");
    if matches!(command, "set" | "update") && operands.len() == 1 && flags.iter().any(is_dashed) {
        return Some(format!(
            "a value that starts with a hyphen goes after --, as in `{command} KEY -- -VALUE`"
        ));
    }
    // An unknown option may explain the number of operands, and clap names it.
    let is_known = |flag: &&str| {
        [
            "-h",
            "--host",
            "--endpoints",
            "-o",
            "--output",
            "-w",
            "--json",
            "--ttl",
        ]
        .contains(flag)
    };
    let is_third = |word| {
        operands
            .get(2)
            .is_some_and(|third| third.eq_ignore_ascii_case(word))
    };
    let advice = match (command, operands.len()) {
        _ if !flags.iter().all(is_known) => return None,
        ("set", _) if is_third("nx") => "for NX, use `set KEY VALUE --if-absent`",
        ("set", _) if is_third("xx") => "for XX, use `update KEY VALUE`",
        ("set" | "update" | "append", 3..) => {
            "too many arguments; quote a value with spaces, as in 'a b'"
        }
        ("set" | "update" | "append", 1) => {
            "a value is required; pass VALUE, --file FILE, or - to read standard input"
        }
        ("get" | "read", 2..) => "too many keys; use `mget KEY...`, or --prefix for a range",
        ("scan", 2..) => "`scan` takes one prefix; for a pattern, use `keys PATTERN`",
        _ => return None,
    };
    Some(advice.to_owned())
}

fn look_up(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    let has_name = |names: &str| names.split('|').any(|known| known == name);
    table.iter().find(|row| has_name(row.0)).map(|row| row.1)
}
