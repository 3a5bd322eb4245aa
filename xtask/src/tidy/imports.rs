//! Computes the imports among the direct child modules of a directory, from the crate's source.
//!
//! Every path counts, whether it is in a `use` declaration, an expression or a macro's arguments. A
//! re-exported name belongs to the child that provides it. Code under `#[cfg(test)]` is ignored. A
//! method call has no path, so it is not an import.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Stands for the items that the directory's own `mod.rs` or `lib.rs` defines.
const PARENT: &str = "self";

/// Ends the resolution of a name that refers to itself, as in `use anyhow::anyhow`.
const ALIAS_DEPTH_MAX: usize = 8;

/// The keywords of the items whose header may contain a comma.
const ITEM_KEYWORDS: [&str; 6] = ["enum", "fn", "impl", "struct", "trait", "type"];

/// The segments of a path, starting below the crate's root.
type Path = Vec<String>;

/// A reference from one child of a directory to another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Import {
    pub(super) from: String,
    pub(super) to: String,
    /// The file that has the reference.
    pub(super) file: String,
    /// The item that it refers to, relative to the directory.
    pub(super) item: String,
}

/// Returns the imports among the children of `dir`, which lies in a crate's `src/`.
pub(super) fn among_children(texts: &BTreeMap<&str, String>, dir: &str) -> BTreeSet<Import> {
    let (package, parent) = dir.split_once("src/").expect("the directory is in src/");
    let root = format!("{package}src/");
    let parent = module_path(parent);
    let mut source = Source::default();
    for (file, text) in texts {
        let Some(stem) = file
            .strip_prefix(&root)
            .and_then(|it| it.strip_suffix(".rs"))
        else {
            continue;
        };
        let module = module_path(stem);
        // The modules above the directory may re-export its items.
        let is_relevant = module.starts_with(&parent) || parent.starts_with(&module);
        // The compiler reports a file that cannot be tokenized.
        if is_relevant && let Ok(tokens) = text.parse() {
            source.scan(file, &module, tokens);
        }
    }
    let references = source.references.iter();
    references
        .filter_map(|reference| source.import(reference, &parent))
        .collect()
}

/// Returns the module of a directory, or of a file without its extension.
fn module_path(name: &str) -> Path {
    name.split('/')
        .filter(|segment| !["", "lib", "main", "mod"].contains(segment))
        .map(str::to_owned)
        .collect()
}

#[derive(Default)]
struct Source<'a> {
    modules: BTreeSet<Path>,
    test_modules: Vec<Path>,
    /// The target of each name that a `use` declaration binds.
    aliases: BTreeMap<Path, Path>,
    references: Vec<Reference<'a>>,
}

struct Reference<'a> {
    file: &'a str,
    /// The module that has the reference.
    module: Path,
    target: Path,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A private `use` declaration, or a path with several segments.
    Path,
    /// A `pub use` declaration.
    Reexport,
    /// A single identifier, which is usually a local name.
    Identifier,
}

/// One path of a `use` tree.
struct Leaf {
    segments: Path,
    rename: Option<String>,
}

impl<'a> Source<'a> {
    fn scan(&mut self, file: &'a str, module: &[String], tokens: TokenStream) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = &tokens[..];
        let mut is_public = false;
        while let [token, tail @ ..] = rest {
            let follows_pub = std::mem::take(&mut is_public);
            rest = match (token, tail) {
                (TokenTree::Punct(_), [attribute, item @ ..]) if is_cfg_test(attribute) => {
                    self.skip_test_item(module, item)
                }
                (TokenTree::Group(group), _) => {
                    self.scan(file, module, group.stream());
                    tail
                }
                (TokenTree::Ident(word), _) if word == "pub" => {
                    is_public = true;
                    match tail {
                        [scope, item @ ..] if is_group(scope, Delimiter::Parenthesis) => item,
                        _ => tail,
                    }
                }
                (TokenTree::Ident(word), [TokenTree::Ident(name), body, after @ ..])
                    if word == "mod" =>
                {
                    let child = [module, &[name.to_string()]].concat();
                    if let TokenTree::Group(body) = body {
                        self.scan(file, &child, body.stream());
                    }
                    self.modules.insert(child);
                    after
                }
                (TokenTree::Ident(word), _) if word == "use" => {
                    self.add_use(file, module, tail, follows_pub)
                }
                (TokenTree::Ident(_), _) => self.add_path(file, module, rest),
                _ => tail,
            };
        }
    }

    /// Returns the tokens after the item, field or statement at the start of `tokens`.
    fn skip_test_item<'t>(
        &mut self,
        module: &[String],
        tokens: &'t [TokenTree],
    ) -> &'t [TokenTree] {
        let mut is_item = false;
        for (index, token) in tokens.iter().enumerate() {
            if let [TokenTree::Ident(word), name, ..] = &tokens[index..] {
                is_item |= ITEM_KEYWORDS.iter().any(|keyword| word == keyword);
                if word == "mod" {
                    self.test_modules
                        .push([module, &[name.to_string()]].concat());
                }
            }
            let ends_field = !is_item && is_punct(token, ',');
            if ends_field || is_punct(token, ';') || is_group(token, Delimiter::Brace) {
                return &tokens[index + 1..];
            }
        }
        &[]
    }

    /// Records the tree of a `use` declaration, and returns the tokens after it.
    fn add_use<'t>(
        &mut self,
        file: &'a str,
        module: &[String],
        tokens: &'t [TokenTree],
        is_public: bool,
    ) -> &'t [TokenTree] {
        let mut leaves = Vec::new();
        let rest = parse_tree(tokens, Path::new(), &mut leaves);
        for Leaf { segments, rename } in leaves {
            let target = absolute(module, &segments);
            let name = rename.or_else(|| target.last().cloned());
            // The names of a glob are unknown, so they count as this module's own.
            let is_reexport = is_public && name.as_deref() != Some("*");
            self.aliases
                .insert([module, name.as_slice()].concat(), target.clone());
            self.references.push(Reference {
                file,
                module: module.to_vec(),
                target,
                kind: if is_reexport {
                    Kind::Reexport
                } else {
                    Kind::Path
                },
            });
        }
        rest
    }

    /// Records the path at the start of `tokens`, and returns the tokens after it.
    fn add_path<'t>(
        &mut self,
        file: &'a str,
        module: &[String],
        tokens: &'t [TokenTree],
    ) -> &'t [TokenTree] {
        let mut segments = Path::new();
        let rest = parse_segments(tokens, &mut segments);
        self.references.push(Reference {
            file,
            module: module.to_vec(),
            target: absolute(module, &segments),
            kind: if segments.len() == 1 {
                Kind::Identifier
            } else {
                Kind::Path
            },
        });
        rest
    }

    /// Returns the import that `reference` makes among the children of `parent`, if any.
    fn import(&self, reference: &Reference<'_>, parent: &[String]) -> Option<Import> {
        let Reference { module, target, .. } = reference;
        let from = self
            .child(module, parent)
            .or((module == parent).then_some(PARENT))?;
        let counts = match reference.kind {
            Kind::Path => true,
            Kind::Reexport => from != PARENT,
            Kind::Identifier => from == PARENT && self.aliases.contains_key(target),
        };
        if !counts || self.test_modules.iter().any(|it| module.starts_with(it)) {
            return None;
        }
        let target = self.resolve(target, parent, from);
        let item = target.strip_prefix(parent).filter(|it| !it.is_empty())?;
        let to = self.child(&target, parent).unwrap_or(PARENT);
        (from != to).then(|| Import {
            from: from.to_owned(),
            to: to.to_owned(),
            file: reference.file.to_owned(),
            item: item.join("::"),
        })
    }

    /// Returns the child module of `parent` in which `path` lies.
    fn child<'p>(&self, path: &'p [String], parent: &[String]) -> Option<&'p str> {
        let name = path.strip_prefix(parent)?.first()?;
        self.modules
            .contains(&path[..=parent.len()])
            .then_some(name)
    }

    /// Follows aliases until `path` leads to a child other than `from`, or to a definition.
    fn resolve(&self, path: &[String], parent: &[String], from: &str) -> Path {
        let mut path = path.to_vec();
        for _ in 0..ALIAS_DEPTH_MAX {
            if self.child(&path, parent).is_some_and(|child| child != from) {
                break;
            }
            let alias = (1..=path.len())
                .filter(|len| !self.modules.contains(&path[..*len]))
                .find_map(|len| Some((self.aliases.get(&path[..len])?, len)));
            let Some((target, len)) = alias else { break };
            path = [target, &path[len..]].concat();
        }
        path
    }
}

/// Adds the leaves of the `use` tree at the start of `tokens`, and returns the tokens after it.
fn parse_tree<'t>(
    tokens: &'t [TokenTree],
    mut segments: Path,
    leaves: &mut Vec<Leaf>,
) -> &'t [TokenTree] {
    let (rename, rest) = match parse_segments(tokens, &mut segments) {
        [TokenTree::Group(group), rest @ ..] => {
            let branches: Vec<TokenTree> = group.stream().into_iter().collect();
            for branch in branches.split(|token| is_punct(token, ',')) {
                if !branch.is_empty() {
                    parse_tree(branch, segments.clone(), leaves);
                }
            }
            return rest;
        }
        [star, rest @ ..] if is_punct(star, '*') => {
            segments.push("*".to_owned());
            (None, rest)
        }
        [TokenTree::Ident(word), name, rest @ ..] if word == "as" => (Some(name.to_string()), rest),
        rest => (None, rest),
    };
    leaves.push(Leaf { segments, rename });
    rest
}

/// Appends the identifiers of `a::b::c` to `segments`, and returns the tokens after them.
fn parse_segments<'t>(mut tokens: &'t [TokenTree], segments: &mut Path) -> &'t [TokenTree] {
    while let [TokenTree::Ident(name), tail @ ..] = tokens {
        segments.push(name.to_string());
        match tail {
            [first, second, rest @ ..] if is_punct(first, ':') && is_punct(second, ':') => {
                tokens = rest;
            }
            _ => return tail,
        }
    }
    tokens
}

/// Returns the path that `segments` denotes in `module`. Another crate counts as a local name.
fn absolute(module: &[String], segments: &[String]) -> Path {
    let mut path = module.to_vec();
    for segment in segments {
        match segment.as_str() {
            "crate" => path.clear(),
            "self" => {}
            "super" => drop(path.pop()),
            _ => path.push(segment.clone()),
        }
    }
    path
}

fn is_cfg_test(token: &TokenTree) -> bool {
    is_group(token, Delimiter::Bracket) && token.to_string().replace(' ', "") == "[cfg(test)]"
}

fn is_group(token: &TokenTree, delimiter: Delimiter) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == delimiter)
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the edges in a directory `d` whose `file` has `text`.
    fn edges(file: &str, text: &str) -> Vec<String> {
        let parent = "mod a; mod b; mod c; #[cfg(test)] mod checks; pub(crate) use b::B as Shared;";
        let mut texts = BTreeMap::from([
            (
                "k/src/lib.rs",
                "mod d; mod e; pub use d::Shared;".to_owned(),
            ),
            ("k/src/d/mod.rs", parent.to_owned()),
            ("k/src/d/a/mod.rs", "mod inner;".to_owned()),
            ("k/src/d/b.rs", "pub(super) struct B;".to_owned()),
        ]);
        let file = format!("k/src/d/{file}");
        texts.entry(&file).or_default().push_str(text);
        let imports = among_children(&texts, "k/src/d/");
        let edges: BTreeSet<_> = imports
            .iter()
            .map(|it| format!("{}>{}", it.from, it.to))
            .collect();
        edges.into_iter().collect()
    }

    #[test]
    fn finds_every_form_of_import() {
        for (file, text, expected) in [
            ("a/mod.rs", "use super::b::B;", "a>b"),
            ("a/mod.rs", "pub use crate::d::b::B;", "a>b"),
            (
                "a/mod.rs",
                "use super::{b::{self, B}, c as other,};",
                "a>b a>c",
            ),
            ("a/mod.rs", "use crate::{d::c::*, e::E};", "a>c"),
            (
                "a/mod.rs",
                "fn f() { log!(\"{}\", super::b::NAME); }",
                "a>b",
            ),
            ("a/mod.rs", "use crate::d; fn f(x: d::c::C) {}", "a>c"),
            ("a/mod.rs", "mod inline { use super::super::b; }", "a>b"),
            ("a/inner.rs", "use super::super::b::B;", "a>b"),
            ("c.rs", "use super::Shared;", "c>b"),
            ("c.rs", "use crate::Shared;", "c>b"),
            ("c.rs", "use super::Defined;", "c>self"),
            ("c.rs", "#[cfg(test)] use super::a; use super::b;", "c>b"),
            (
                "c.rs",
                "struct S { #[cfg(test)] x: super::a::A, y: super::b::B }",
                "c>b",
            ),
            ("mod.rs", "fn f() { a::start(); }", "self>a"),
            ("mod.rs", "struct Defined(Shared);", "self>b"),
        ] {
            assert_eq!(edges(file, text).join(" "), expected, "{file}: {text}");
        }
    }

    #[test]
    fn ignores_tests_comments_and_local_names() {
        for (file, text) in [
            ("a/inner.rs", "use super::b;"),
            (
                "c.rs",
                "/// [`super::b`]\nconst C: &str = \"super::b\"; // super::b",
            ),
            ("c.rs", "pub(in crate::d) fn f(b: u8) { b::g(); }"),
            ("c.rs", "use anyhow::anyhow; use crate::e::b;"),
            ("c.rs", "#[cfg(test)] mod tests { use crate::d::b; }"),
            ("c.rs", "#[cfg(test)] fn f<X, Y>() { super::b::g(); }"),
            ("checks/mod.rs", "use super::b;"),
            ("mod.rs", "fn f(a: u8) -> u8 { a }"),
        ] {
            assert_eq!(edges(file, text), [""; 0], "{file}: {text}");
        }
    }
}
