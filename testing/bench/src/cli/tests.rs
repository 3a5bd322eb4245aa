//! The documented command lines.

use super::*;

pub(crate) fn parse_line(line: &str) -> Result<Invocation> {
    parse(
        crate::benchmarks(),
        line.split(' ').map(Into::into).collect(),
    )
}

/// Flags that have no default. Tests run in the crate directory.
const FLAGS: &str = "\
basic --quick --tls --nodes 3-apart --phase put --phase get --rival a=Cargo.toml --only a,etcd
operations --seconds 0.5 --quick --only etcd --only hstore --output x
apiserver --only etcd
capacity --seconds 9 --only etcd
idle --sizes 1,2 --only hstore
isolation --flood none,lists --only etcd
nodes --only etcd
replicas --only etcd
sustained --rate 5 --only etcd
scale --phase restart --shuffle --output x";

#[test]
fn partial_run_updates_no_document_and_prints_a_valid_command() {
    for line in FLAGS.lines() {
        let invocation = parse_line(&format!("bench {line} --server x --built"));
        let runner = invocation.unwrap().runner;
        assert_eq!(runner.section, None, "{line} is not a full run");
        parse_line(runner.command.trim_start_matches("cargo xtask ")).unwrap();
    }
}

#[test]
fn only_authenticated_runs_of_the_headline_benchmarks_are_published() {
    for name in "apiserver basic latency nodes reads sustained".split(' ') {
        let runner = |flag| parse_line(&format!("bench {name}{flag}")).unwrap().runner;
        let default = runner("");
        let plaintext = runner(" --plaintext");
        assert_eq!(default.security, Security::Authenticated);
        assert_eq!(default.section, Some((document::PATH, name)));
        assert_eq!(plaintext.security, Security::Plaintext);
        assert_eq!(plaintext.section, None);
    }
}

#[test]
fn invalid_options_are_rejected() {
    for flags in [
        "--rounds 0",
        "--seconds 0",
        "--keys 999",
        "--tls",
        "--nodes 1",
    ] {
        assert!(parse_line(&format!("bench operations {flags}")).is_err());
    }
    for task in ["bench basic", "bench scale"] {
        let parse = |bytes| parse_line(&format!("{task} --value-bytes {bytes}"));
        assert!(parse("4194304").is_ok() && parse("4194305").is_err());
    }
}

#[test]
fn only_must_name_a_measured_system() {
    for name in ["redis", "consul", "ectd"] {
        let error = parse_line(&format!("bench basic --only hstore,{name}")).err();
        let expected = format!("no benchmark of `{name}`");
        assert!(error.unwrap().to_string().contains(&expected));
    }
    let error = parse_line("bench nodes --only ectd").err().unwrap();
    assert!(error.is::<clap::Error>(), "the exit code is 2");
    let runner = parse_line("bench operations --only etcd").unwrap().runner;
    assert_eq!(runner.systems, [System::Etcd]);
}

#[test]
fn command_omits_directory_of_custom_server() {
    let invocation = parse_line("bench basic --rival mine=src/main.rs --nodes 1").unwrap();
    let command = invocation.runner.command;
    assert!(
        command.contains("--rival mine=main.rs --nodes 1"),
        "{command}"
    );
}

#[test]
fn documented_commands_are_valid_and_have_a_section() {
    let read = |page| std::fs::read_to_string(hstore_harness::shell::root().join(page)).unwrap();
    let page = read(document::PATH);
    let lines: Vec<_> = page.split("\nmeasure ").skip(1).collect();
    assert!(!lines.is_empty());
    for line in lines {
        let task = line.split('#').next().unwrap().trim();
        let invocation = parse_line(&format!("bench {task} --server x --publish"));
        let (page, section) = invocation.unwrap().runner.section.unwrap();
        assert!(read(page).contains(&format!("<!-- begin {section} -->")));
    }
}
