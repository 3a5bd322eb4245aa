//! Resolves paths, and lists every path by which other crates can name an item.

use std::collections::{BTreeMap, BTreeSet};

use syn::Item;

use super::source::{Binding, Source};

/// The meaning of a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Module(usize),
    Item(usize),
    /// A variant or an associated item, by the remaining segments of its path.
    Member(usize, Vec<String>),
    /// A path outside the workspace, or a name from the prelude or a generic parameter.
    External(Vec<String>),
}

pub(super) struct Export {
    pub(super) path: Vec<String>,
    pub(super) target: Target,
}

/// A workspace with its public paths.
pub(super) struct Api {
    pub(super) source: Source,
    pub(super) exports: Vec<Export>,
    /// One path for each exported item: the shortest, within its own crate if possible.
    pub(super) preferred_paths: BTreeMap<usize, Vec<String>>,
}

/// The names that are being looked up, with their modules. Imports may form cycles.
type Pending = Vec<(usize, String)>;

impl Api {
    pub(super) fn new(source: Source) -> Api {
        let mut exports = Vec::new();
        for (name, root) in &source.crates {
            source.export(std::slice::from_ref(name), &[*root], &mut exports);
        }
        let mut preferred_paths = BTreeMap::new();
        for Export { path, target } in &exports {
            if let Target::Item(id) = target {
                let own_crate = &source.modules[source.items[*id].module].crate_name;
                let rank = |path: &[String]| (path[0] != *own_crate, path.len());
                let preferred = preferred_paths.entry(*id).or_insert_with(|| path.clone());
                if rank(path) < rank(preferred) {
                    preferred.clone_from(path);
                }
            }
        }
        Api {
            source,
            exports,
            preferred_paths,
        }
    }
}

impl Source {
    /// Returns the meanings of `path` in `module`, at most one for each namespace.
    pub(super) fn resolve(&self, module: usize, path: &[String]) -> Vec<Target> {
        self.resolve_pending(module, path, &mut Pending::new())
    }

    /// Returns whether `target` is in the namespace of modules and types.
    pub(super) fn is_type(&self, target: &Target) -> bool {
        let Target::Item(id) = target else {
            return true;
        };
        matches!(
            self.items[*id].item,
            Item::Enum(_) | Item::Struct(_) | Item::Trait(_) | Item::Type(_)
        )
    }

    fn resolve_pending(
        &self,
        module: usize,
        path: &[String],
        pending: &mut Pending,
    ) -> Vec<Target> {
        let (first, rest) = (&path[0], &path[1..]);
        let mut found = self.lookup(module, first, false, pending);
        found.retain(|target| rest.is_empty() || self.is_type(target));
        // `use anyhow::anyhow` imports a macro, which does not hide its crate.
        found.retain(|target| *target != Target::External(vec![first.clone(); 2]));
        if found.is_empty() {
            found.push(match self.crates.get(first) {
                Some(root) => Target::Module(*root),
                None => Target::External(vec![first.clone()]),
            });
        }
        for name in rest {
            let append = |path: Vec<String>| [path, vec![name.clone()]].concat();
            let parent = found.into_iter().find(|target| self.is_type(target));
            found = match parent {
                Some(Target::Module(module)) => self.lookup(module, name, false, pending),
                Some(Target::Item(id)) => vec![Target::Member(id, append(Vec::new()))],
                Some(Target::Member(id, path)) => vec![Target::Member(id, append(path))],
                Some(Target::External(path)) => vec![Target::External(append(path))],
                None => Vec::new(),
            };
        }
        found
    }

    /// Returns the meanings of `name` in `module`, optionally only for other crates.
    fn lookup(
        &self,
        module: usize,
        name: &str,
        public: bool,
        pending: &mut Pending,
    ) -> Vec<Target> {
        let scope = &self.modules[module];
        let key = (module, name.to_owned());
        match name {
            "crate" => return vec![Target::Module(self.crates[&scope.crate_name])],
            "self" => return vec![Target::Module(module)],
            "super" => return scope.parent.map(Target::Module).into_iter().collect(),
            _ => {}
        }
        // An import may refer to a definition of the same name, as in `use run::run`.
        let follows_imports = !pending.contains(&key);
        pending.push(key);
        let mut found = BTreeSet::new();
        for binding in scope.names.get(name).into_iter().flatten() {
            match binding {
                Binding::Defined(target) => found.extend([target.clone()]),
                Binding::Imported { path, is_public } => {
                    if follows_imports && (*is_public || !public) {
                        found.extend(self.resolve_pending(module, path, pending));
                    }
                }
            }
        }
        if follows_imports && !scope.names.contains_key(name) {
            for imported in self.glob_modules(module, public, pending) {
                // Private names are imported only from an ancestor, as in `use super::*`.
                let mut ancestors =
                    std::iter::successors(Some(module), |at| self.modules[*at].parent);
                let is_foreign = self.modules[imported].crate_name != scope.crate_name;
                let public = public || is_foreign || !ancestors.any(|at| at == imported);
                found.extend(self.lookup(imported, name, public, pending));
            }
        }
        pending.pop();
        found.retain(|target| !public || self.is_public(target));
        found.into_iter().collect()
    }

    fn is_public(&self, target: &Target) -> bool {
        match target {
            Target::Module(module) => self.modules[*module].is_public,
            Target::Item(id) | Target::Member(id, _) => self.items[*id].is_public,
            Target::External(_) => true,
        }
    }

    /// Returns the workspace modules that `module` imports, or re-exports, with a glob.
    fn glob_modules(&self, module: usize, public: bool, pending: &mut Pending) -> Vec<usize> {
        let mut modules = Vec::new();
        for (path, is_public) in &self.modules[module].globs {
            if *is_public || !public {
                for target in self.resolve_pending(module, path, pending) {
                    if let Target::Module(imported) = target {
                        modules.push(imported);
                    }
                }
            }
        }
        modules
    }

    /// Adds the public paths below `path`, which leads through `modules`.
    fn export(&self, path: &[String], modules: &[usize], exports: &mut Vec<Export>) {
        let module = modules[modules.len() - 1];
        let (mut names, mut visited, mut queue) = (BTreeSet::new(), BTreeSet::new(), vec![module]);
        while let Some(next) = queue.pop() {
            if visited.insert(next) {
                names.extend(self.modules[next].names.keys());
                queue.extend(self.glob_modules(next, true, &mut Pending::new()));
            }
        }
        for name in names {
            let path = [path, std::slice::from_ref(name)].concat();
            for target in self.lookup(module, name, true, &mut Pending::new()) {
                if let Target::Module(child) = target
                    && !modules.contains(&child)
                {
                    self.export(&path, &[modules, &[child]].concat(), exports);
                }
                let path = path.clone();
                exports.push(Export { path, target });
            }
        }
    }
}

/// Returns the names in a path, without generic arguments.
pub(super) fn segments(path: &syn::Path) -> Vec<String> {
    let names = path.segments.iter();
    names.map(|segment| segment.ident.to_string()).collect()
}
