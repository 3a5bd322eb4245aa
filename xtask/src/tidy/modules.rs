//! The direction of imports among the modules of a directory: they follow its layers, or at least
//! form no cycle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Violation;
use super::imports::{self, Import};

/// The directories whose direct children must not import each other in a cycle.
const ACYCLIC: &[&str] = &[
    "crates/hstore-node/src/raft/",
    "crates/hstore-node/src/raft/apply/",
    "crates/hstore-node/src/raft/election/",
    "crates/hstore-node/src/raft/follower/",
    "crates/hstore-node/src/raft/log/",
    "crates/hstore-node/src/raft/replication/",
    "crates/hstore-server/src/reach/",
    "crates/hstore-server/src/serve/",
];

pub(super) const API_DIR: &str = "crates/hstore-api/src/";

pub(super) const API_LAYERS: &[&str] = &[
    "listener", "modes", "web", "dispatch", "services", "pipeline",
];

/// The layers in a directory. None may import an earlier one.
const LAYERS: [(&str, &[&str]); 3] = [
    (API_DIR, API_LAYERS),
    (
        "crates/hstore-server/src/",
        &["commands", "args", "serve", "reach"],
    ),
    (
        "crates/hstore-server/src/reach/",
        &["target", "discover", "connect", "context", "registry"],
    ),
];

/// Returns the violations in all listed directories. `texts` has the contents of every file.
pub(super) fn check(texts: &BTreeMap<&str, String>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (dir, layers) in LAYERS {
        violations.extend(check_layers(&imports::among_children(texts, dir), layers));
    }
    for dir in ACYCLIC {
        violations.extend(check_cycles(&imports::among_children(texts, dir), dir));
    }
    violations
}

fn check_layers(imports: &BTreeSet<Import>, layers: &[&str]) -> Vec<Violation> {
    let position = |module: &str| layers.iter().position(|layer| *layer == module);
    let mut violations = Vec::new();
    for Import {
        from,
        to,
        file,
        item,
    } in imports
    {
        if let (Some(importer), Some(imported)) = (position(from), position(to))
            && imported < importer
        {
            let message =
                format!("imports {item} from an earlier layer; move what both need to a later one");
            violations.push(Violation::new(file, message));
        }
    }
    violations
}

/// Reports the shortest cycle through each module, with one import for each of its edges.
fn check_cycles(imports: &BTreeSet<Import>, dir: &str) -> Vec<Violation> {
    if imports.is_empty() {
        let message = "has no modules that import each other; correct the list of directories";
        return vec![Violation::new(dir, message)];
    }
    let modules: BTreeSet<&str> = imports.iter().map(|it| it.from.as_str()).collect();
    let mut reported = BTreeSet::new();
    let mut violations = Vec::new();
    for cycle in modules.iter().filter_map(|it| shortest_cycle(imports, it)) {
        let members: BTreeSet<&str> = cycle.iter().map(|it| it.from.as_str()).collect();
        if !reported.insert(members) {
            continue;
        }
        let mut lines =
            vec!["has an import cycle; move what is shared to a leaf module".to_owned()];
        for Import {
            from,
            to,
            file,
            item,
        } in cycle
        {
            let file = file.strip_prefix(dir).unwrap_or(file);
            lines.push(format!("  {from} -> {to}: {file} uses {item}"));
        }
        violations.push(Violation::new(dir, lines.join("\n")));
    }
    violations
}

/// Searches breadth first for a chain of imports that leads from `start` back to it.
fn shortest_cycle<'a>(imports: &'a BTreeSet<Import>, start: &str) -> Option<Vec<&'a Import>> {
    let mut visited = BTreeSet::new();
    let mut chains: VecDeque<Vec<&Import>> = VecDeque::from([Vec::new()]);
    while let Some(chain) = chains.pop_front() {
        let end = chain.last().map_or(start, |import| &import.to);
        if end == start && !chain.is_empty() {
            return Some(chain);
        }
        for import in imports.iter().filter(|import| import.from == end) {
            if visited.insert(&import.to) {
                chains.push_back([&chain[..], &[import]].concat());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imports(edges: &[(&str, &str)]) -> BTreeSet<Import> {
        let import = |(from, to): &(&str, &str)| Import {
            from: (*from).to_owned(),
            to: (*to).to_owned(),
            file: format!("d/{from}.rs"),
            item: format!("{to}::Item"),
        };
        edges.iter().map(import).collect()
    }

    #[test]
    fn cycle_is_reported_once_with_its_edges() {
        let diamond = [("a", "b"), ("a", "c"), ("b", "d"), ("c", "d")];
        assert_eq!(check_cycles(&imports(&diamond), "d/"), []);
        let cycle = [("a", "b"), ("b", "c"), ("c", "a"), ("c", "d"), ("e", "a")];
        let violations = check_cycles(&imports(&cycle), "d/");
        assert_eq!(violations.len(), 1);
        let edges: Vec<_> = violations[0].message.lines().skip(1).collect();
        let expected = [
            "  a -> b: a.rs uses b::Item",
            "  b -> c: b.rs uses c::Item",
            "  c -> a: c.rs uses a::Item",
        ];
        assert_eq!(edges, expected);
    }

    #[test]
    fn listed_directory_that_has_moved_is_reported() {
        assert_eq!(check_cycles(&imports(&[]), "d/").len(), 1);
    }

    #[test]
    fn layer_imports_only_later_layers_and_unlisted_modules() {
        let allowed = [("web", "dispatch"), ("web", "errors"), ("errors", "web")];
        assert_eq!(check_layers(&imports(&allowed), API_LAYERS), []);
        let violations = check_layers(&imports(&[("services", "dispatch")]), API_LAYERS);
        assert_eq!(violations.len(), 1);
        assert_eq!(violations[0].location, "d/services.rs");
    }
}
