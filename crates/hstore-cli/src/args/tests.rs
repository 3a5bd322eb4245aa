//! Argument parsing tests.

use std::ffi::OsString;

use clap::error::ErrorKind;

use super::*;

fn parse_cli(line: &str) -> Result<Cli, clap::Error> {
    let words = std::iter::once("hstore-cli").chain(line.split_whitespace());
    Cli::parse_args(&words.map(OsString::from).collect::<Vec<_>>())
}

fn words(text: &str) -> Vec<OsString> {
    text.split_whitespace().map(OsString::from).collect()
}

fn parse_line(text: &str) -> Result<ShellLine, clap::Error> {
    ShellLine::parse_args(&words(text))
}

#[test]
fn clap_definitions_are_consistent() {
    Cli::grammar().debug_assert();
    ShellLine::grammar().debug_assert();
}

#[test]
fn usage_lists_arguments_in_input_order() {
    let usage_line = |error: clap::Error| {
        let text = error.to_string();
        let usage = text.lines().find_map(|line| line.strip_prefix("Usage: "));
        usage.expect("help has a usage line").to_owned()
    };
    for usage in [
        "get [OPTIONS] <KEY>",
        "set [OPTIONS] <KEY> <VALUE|-|--file FILE>",
        "update [OPTIONS] <KEY> <VALUE|-|--file FILE>",
        "cas [OPTIONS] <KEY> <--if-rev REVISION|--if-value VALUE> <NEW|-|--file FILE>",
        "elect [OPTIONS] <NAME> <VALUE|--observe> [-- <COMMAND>...]",
        "role grant [OPTIONS] <NAME> <ACCESS> <KEY|--all>",
        "role revoke [OPTIONS] <NAME> <KEY|--all>",
    ] {
        let (command, _) = usage.split_once(" [").unwrap();
        let help = format!("{command} --help");
        let cli_usage = usage_line(parse_cli(&help).expect_err("clap returns help as an error"));
        assert_eq!(cli_usage, format!("hstore-cli {usage}"));
        let shell_usage = usage_line(parse_line(&help).expect_err("clap returns help as an error"));
        assert_eq!(shell_usage, usage);
    }
}

#[test]
fn missing_subcommand_error_lists_choices() {
    for (text, expected) in [
        ("alarm", "`alarm` requires a subcommand: list, disarm"),
        (
            "--json snapshot",
            "`snapshot` requires a subcommand: save, status",
        ),
    ] {
        assert_eq!(
            missing_subcommand(&ShellLine::grammar(), &words(text)),
            expected
        );
        let error = parse_line(text).expect_err("the subcommand is missing");
        assert_eq!(
            error.kind(),
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        );
    }
}

#[test]
fn documented_commands_parse() {
    for text in [
        "",
        "get foo",
        "get foo --rev 7 --serializable",
        "set foo bar",
        "put foo bar",
        "write foo bar",
        "set foo -",
        "set foo -5",
        "set foo --file x",
        "set foo -- --bar",
        "update foo bar",
        "delete foo",
        "del foo --prefix --yes",
        "read",
        "read foo",
        "read --limit 3 --keys-only",
        "scan a --limit 2 --rev 3",
        "cas k --if-rev 3 new",
        "cas k --if-value old new",
        "cas k --if-rev 0 --file x",
        "cas k new --if-value -1",
        "history k",
        "history k --limit 3 --before 9",
        "set foo bar --ttl 30s",
        "set foo bar --lease 7f",
        "lease grant 5m",
        "lease grant 2 --id ffffffffffffffff",
        "lease renew 7f",
        "lease keep-alive 0x7f --once",
        "lease revoke 7f",
        "lease show 7f",
        "lease list",
        "config list",
        "config get log-level",
        "config set log-level debug",
        "config set name alpha --node n1 --if-version 3",
        "config unset quota-bytes --node 2",
        "member demote n3",
        "leader",
        "leader transfer n2",
        "snapshot restore f --data-dir x",
        "watch k",
        "watch k --prefix --rev 3 --prev --filter put -n 5",
        "watch k --filter delete --count 1",
        "lock l",
        "lock l --ttl 30s --timeout 5s",
        "lock l -- sh -c true",
        "lock l --ttl 5s -- cmd --ttl x",
        "elect e v",
        "elect e --observe",
        "elect e --observe -n 3",
        "txn",
        "txn a b c",
        "nodes",
        "status",
        "import -",
        "import x --from-line 9",
        "export",
        "export pre --file x",
        "bench --ops 10",
        "doctor",
        "top",
        "top --once",
        "top --json",
        "doctor --json --disk /tmp",
        "bench --clients 2 --value-size 9 --keys 3 --reads 100 --duration 500ms",
        "completion bash",
        "man",
        "man --dir x",
        "-h a:1,b:2 -h c get foo",
        "--output json nodes",
        "get foo -o raw --timeout 250ms --base64 --color never",
        "--keep-going",
    ] {
        parse_cli(text).expect(text);
    }
}

#[test]
fn invalid_arguments_are_usage_errors() {
    for text in [
        "get",
        "get a b",
        "set foo",
        "set foo bar --file x",
        "set",
        "gte foo",
        "cas k new",
        "cas k --if-rev 1 --if-value v new",
        "cas k --if-rev -1 new",
        "cas k --if-rev x new",
        "cas k --if-rev 1",
        "get foo --rev 0",
        "scan",
        "history",
        "watch",
        "watch k --rev 0",
        "watch k --filter none",
        "watch k -n 0",
        "lock",
        "lock l cmd",
        "lock l --ttl 0s",
        "elect e",
        "elect e v --observe",
        "elect e v -n 3",
        "elect e --observe -n 0",
        "import",
        "bench --clients 0",
        "bench --reads 101",
        "bench --ops 1 --duration 1s",
        "get foo --timeout 0s",
        "get foo --timeout 5y",
        "get foo --timeout",
        "get foo --output xml",
        "list keys",
        "--nonsense",
        "delete",
        "import - --batch 129",
        "update foo bar --ttl 3s",
        "set foo bar --ttl 0s",
        "set foo bar --ttl 500ms",
        "set foo bar --ttl 3s --lease 7f",
        "set foo bar --lease 0",
        "lease",
        "lease grant",
        "lease grant 9000000001s",
        "lease revoke xyz",
        "lease revoke 10000000000000000",
    ] {
        let error = parse_cli(text).expect_err(text);
        assert_eq!(error.exit_code(), 2, "{text}");
    }
}

#[test]
fn help_and_version_parse_and_short_h_means_host() {
    for text in ["--help", "get --help", "help", "help set"] {
        let error = parse_cli(text).expect_err(text);
        assert!(matches!(error.kind(), ErrorKind::DisplayHelp), "{text}");
    }
    assert_eq!(parse_cli("-h a:1 nodes").unwrap().global.host, ["a:1"]);
    assert_eq!(
        parse_cli("nodes -h a:1,b:2").unwrap().global.host,
        ["a:1", "b:2"]
    );
    assert_eq!(
        parse_cli("--version").unwrap_err().kind(),
        ErrorKind::DisplayVersion
    );
}

#[test]
fn shell_accepts_cli_and_shell_only_commands() {
    for text in [
        "get foo",
        "set foo bar",
        "nodes",
        "list nodes",
        "list",
        "lease list",
        "exit",
        "quit",
        "scan a -o json",
    ] {
        parse_line(text).expect(text);
    }
    let error = |text| parse_line(text).unwrap_err();
    assert_eq!(error("help").kind(), ErrorKind::DisplayHelp);
    assert_eq!(error("help set").kind(), ErrorKind::DisplayHelp);
    assert!(error("lsit nodes").to_string().contains("list"));
    assert!(error("get").to_string().contains("Usage: get"));
}

#[test]
fn lease_id_is_hexadecimal_and_may_be_negative() {
    let cases = [("7f", 0x7f), ("0x10", 16), ("ffffffffffffffff", -1)];
    for (text, id) in cases {
        assert_eq!(lease_id(text), Ok(id), "{text}");
    }
    for text in ["", "0", "0x", "-1", "+1", "g", "1 2"] {
        assert!(lease_id(text).is_err(), "{text}");
    }
}

#[test]
fn duration_parses_units_and_checks_range() {
    for (text, ms) in [("5", 5000), ("250ms", 250), ("1.5s", 1500), ("2m", 120_000)] {
        assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    for text in ["", "s", "-1s", "1.2.3s", "0", "25h", "1e9", "inf", "nan"] {
        assert!(duration(text).is_err(), "{text}");
    }
}

#[test]
fn no_option_is_accepted_without_its_requirement_or_beside_a_conflict() {
    let parse = |words: &[String]| {
        let words = ["hstore"]
            .into_iter()
            .chain(words.iter().map(String::as_str));
        Cli::parse_args(&words.map(Into::into).collect::<Vec<_>>()).map(drop)
    };
    assert!(super::relations::check(Cli::grammar(), &parse) > 100);
}
