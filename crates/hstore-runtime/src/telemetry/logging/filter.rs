//! Parses the `log-level` setting into a log filter.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Libraries that can be named without a level, which enables all of their output.
const LIBRARIES: [&str; 6] = ["h2", "hyper", "openraft", "sled", "tonic", "tower"];

/// Target prefixes and the further targets that they select. Stored filters name `hstore_server` for
/// its library crates too, and name code that has moved.
const ALIASES: [(&str, &str); 10] = [
    ("hstore_server", "hstore_api"),
    ("hstore_server", "hstore_demo"),
    ("hstore_server", "hstore_import"),
    ("hstore_server", "hstore_runtime"),
    ("hstore_telemetry", "hstore_runtime::telemetry"),
    ("hstore_discovery", "hstore_server::discovery"),
    ("hstore_server::demo", "hstore_demo"),
    ("hstore_server::doors", "hstore_api::listener"),
    ("hstore_server::import", "hstore_import"),
    ("hstore_server::runtime", "hstore_runtime"),
];

/// Parses comma-separated directives, or returns `None` if any is invalid.
///
/// A bare level applies to hstore's crates. Libraries log only errors unless a directive names
/// them; openraft logs nothing, because it reports every failed heartbeat as an error.
pub(super) fn parse(text: &str) -> Option<EnvFilter> {
    let mut default = None;
    let mut explicit = Vec::new();
    for directive in hstore_term::text::split_list(text) {
        if let Some(level) = level(directive) {
            let libraries = level.min(LevelFilter::ERROR);
            default = Some(format!("{libraries},openraft=off,hstore={level}"));
        } else if directive.ends_with(']') {
            // A span selector, in which `=` compares a field.
            explicit.push(directive.to_owned());
        } else if let Some((target, name)) = directive.rsplit_once('=') {
            explicit.push(format!("{target}={}", level(name)?));
        } else if is_target(directive) {
            explicit.push(directive.to_owned());
        } else {
            // `EnvFilter` would take a mistyped level for a target and disable all other output.
            return None;
        }
    }
    // For the same target, the later directive wins.
    let mut directives = Vec::from_iter(default);
    directives.extend(explicit.iter().flat_map(|directive| aliases(directive)));
    directives.extend(explicit);
    if directives.is_empty() {
        return None;
    }
    EnvFilter::builder().parse(directives.join(",")).ok()
}

fn aliases(directive: &str) -> impl Iterator<Item = String> {
    ALIASES.iter().filter_map(move |(prefix, target)| {
        Some(format!("{target}{}", directive.strip_prefix(prefix)?))
    })
}

fn level(name: &str) -> Option<LevelFilter> {
    match name.to_ascii_lowercase().as_str() {
        "" => None,
        "warning" => Some(LevelFilter::WARN),
        name => name.parse().ok(),
    }
}

fn is_target(word: &str) -> bool {
    word.starts_with("hstore") || word.contains("::") || LIBRARIES.contains(&word)
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn a_bare_level_applies_to_hstore_and_explicit_directives_override_it() {
        for (text, expected) in [
            ("off", [0, 0, 0, 0, 0]),
            ("warning", [1, 0, 0, 0, 0]),
            ("info", [1, 1, 0, 0, 0]),
            ("DEBUG", [1, 1, 1, 0, 0]),
            ("trace", [1, 1, 1, 0, 0]),
            ("info, hstore_node=debug", [1, 1, 1, 0, 0]),
            ("debug,hstore_node=Warning", [1, 0, 0, 0, 0]),
            ("openraft=info,warn", [1, 0, 0, 1, 0]),
            ("h2,[span{id=1}]", [0, 0, 0, 0, 1]),
        ] {
            let subscriber = tracing_subscriber::registry().with(parse(text).expect(text));
            let actual = tracing::subscriber::with_default(subscriber, || {
                [
                    enabled!(target: "hstore_node::raft", Level::WARN),
                    enabled!(target: "hstore_node::raft", Level::INFO),
                    enabled!(target: "hstore_node::raft", Level::DEBUG),
                    enabled!(target: "openraft", Level::INFO),
                    enabled!(target: "h2::codec", Level::DEBUG),
                ]
            });
            assert_eq!(actual.map(u8::from), expected, "{text}");
        }
    }

    #[test]
    fn server_directives_cover_its_library_crates() {
        for (text, expected) in [
            ("info", [1, 1, 1, 1, 1, 1, 1]),
            ("hstore_server=debug", [1, 1, 1, 1, 1, 1, 0]),
            ("info,hstore_server=off", [0, 0, 0, 0, 0, 0, 1]),
            ("hstore_api=warn,hstore_server", [1, 0, 1, 1, 1, 1, 0]),
            ("hstore_server::doors=info", [0, 1, 0, 0, 0, 0, 0]),
            ("hstore_server::peer=info", [0, 0, 1, 0, 0, 0, 0]),
            ("hstore_server::import=info", [0, 0, 0, 0, 1, 0, 0]),
        ] {
            let subscriber = tracing_subscriber::registry().with(parse(text).expect(text));
            let actual = tracing::subscriber::with_default(subscriber, || {
                [
                    enabled!(target: "hstore_server::serve", Level::INFO),
                    enabled!(target: "hstore_api::listener", Level::INFO),
                    enabled!(target: "hstore_runtime::peer", Level::INFO),
                    enabled!(target: "hstore_runtime::telemetry::otlp", Level::INFO),
                    enabled!(target: "hstore_import::source", Level::INFO),
                    enabled!(target: "hstore_demo::node", Level::INFO),
                    enabled!(target: "hstore_node::raft", Level::INFO),
                ]
            });
            assert_eq!(actual.map(u8::from), expected, "{text}");
        }
    }

    #[test]
    fn a_mistyped_level_is_rejected_in_every_position() {
        for text in ["", ",", "verbose", "inof,h2=warn", "info,h2=wran", "h2="] {
            assert!(parse(text).is_none(), "{text}");
        }
    }
}
