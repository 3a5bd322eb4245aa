//! Reads the modules, items and imports of a workspace's libraries from their source files.
//!
//! Invariant: an item that cannot be read is an error, so none is left out unnoticed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::ToTokens as _;
use syn::punctuated::Punctuated;
use syn::{
    Attribute, ImplItem, Item, ItemImpl, ItemMacro, ItemMod, Meta, Token, UseTree, Visibility,
};

use super::macros;
use super::names::Target;

/// Features for injected bugs and microbenchmarks. Their items are not part of the API.
const INTERNAL_FEATURES: [&str; 2] = ["planted", "micro"];

/// The libraries of a workspace. Modules and items are identified by their indexes.
#[derive(Default)]
pub(super) struct Source {
    /// The root module of each crate.
    pub(super) crates: BTreeMap<String, usize>,
    pub(super) modules: Vec<Module>,
    pub(super) items: Vec<Definition>,
    /// Each `impl` block with its module.
    pub(super) impls: Vec<(usize, ItemImpl)>,
    /// The rules of the most recently defined macro of each name.
    macros: BTreeMap<String, TokenStream>,
    /// The directory of the files that `include_proto!` refers to.
    protobuf_dir: PathBuf,
    /// Whether `#[doc(hidden)]` items count as public.
    includes_hidden: bool,
}

#[derive(Default)]
pub(super) struct Module {
    pub(super) crate_name: String,
    pub(super) parent: Option<usize>,
    pub(super) is_public: bool,
    /// Whether the code was generated from protobuf files.
    pub(super) is_generated: bool,
    /// A name may have one binding in each namespace.
    pub(super) names: BTreeMap<String, Vec<Binding>>,
    /// The paths of glob imports, and whether each is public.
    pub(super) globs: Vec<(Vec<String>, bool)>,
}

pub(super) enum Binding {
    Defined(Target),
    Imported { path: Vec<String>, is_public: bool },
}

pub(super) struct Definition {
    pub(super) module: usize,
    pub(super) is_public: bool,
    pub(super) item: Item,
}

/// The position of the reader.
struct Place<'a> {
    module: usize,
    file: &'a Path,
    /// The directory of the module's children.
    dir: &'a Path,
}

impl Source {
    pub(super) fn new(protobuf_dir: PathBuf, includes_hidden: bool) -> Source {
        Source {
            protobuf_dir,
            includes_hidden,
            ..Source::default()
        }
    }

    /// Reads the crate whose root module is in `file`.
    pub(super) fn add_crate(&mut self, name: &str, file: &Path) -> Result<()> {
        let module = self.modules.len();
        self.crates.insert(name.to_owned(), module);
        self.modules.push(Module {
            crate_name: name.to_owned(),
            is_public: true,
            ..Module::default()
        });
        self.add_file(module, file, &file.with_file_name(""))
    }

    fn add_file(&mut self, module: usize, file: &Path, dir: &Path) -> Result<()> {
        let mut read = || {
            let text = fs::read_to_string(file)?;
            self.modules[module].is_generated |= text.starts_with("// This file is @generated");
            let tokens = text.parse().map_err(|error| anyhow!("{error}"))?;
            self.add_tokens(&Place { module, file, dir }, without_bodies(tokens))
        };
        read().with_context(|| file.display().to_string())
    }

    fn add_tokens(&mut self, place: &Place<'_>, tokens: TokenStream) -> Result<()> {
        let file: syn::File = syn::parse2(tokens)?;
        if is_compiled(&file.attrs)? {
            for item in file.items {
                self.add_item(place, item)?;
            }
        }
        Ok(())
    }

    fn add_item(&mut self, place: &Place<'_>, item: Item) -> Result<()> {
        let (attributes, named) = match &item {
            Item::Const(item) => (&item.attrs, Some((&item.vis, &item.ident))),
            Item::Enum(item) => (&item.attrs, Some((&item.vis, &item.ident))),
            Item::Fn(item) => (&item.attrs, Some((&item.vis, &item.sig.ident))),
            Item::Static(item) => (&item.attrs, Some((&item.vis, &item.ident))),
            Item::Struct(item) => (&item.attrs, Some((&item.vis, &item.ident))),
            Item::Trait(item) => (&item.attrs, Some((&item.vis, &item.ident))),
            Item::Type(item) => (&item.attrs, Some((&item.vis, &item.ident))),
            Item::Impl(item) => (&item.attrs, None),
            Item::Macro(item) => (&item.attrs, None),
            Item::Mod(item) => (&item.attrs, None),
            Item::Use(item) => (&item.attrs, None),
            _ => bail!("unsupported item `{}`", item.to_token_stream()),
        };
        if !is_compiled(attributes)? {
            return Ok(());
        }
        let is_promised = self.is_promised(attributes);
        let is_exported = |visibility: &Visibility| is_promised && is_public(visibility);
        let named = named.map(|(visibility, name)| (is_exported(visibility), name.to_string()));
        match (item, named) {
            (item, Some((is_public, name))) => self.define(place.module, name, is_public, item),
            (Item::Impl(item), _) => self.add_impl(place.module, item)?,
            (Item::Macro(item), _) => self.add_macro(place, item)?,
            (Item::Mod(item), _) => self.add_module(place, item)?,
            (Item::Use(item), _) => {
                self.add_imports(place.module, &item.tree, &[], is_exported(&item.vis));
            }
            _ => unreachable!("all other items have a name"),
        }
        Ok(())
    }

    fn is_promised(&self, attributes: &[Attribute]) -> bool {
        let mut docs = attributes.iter().filter(|it| it.path().is_ident("doc"));
        self.includes_hidden
            || !docs.any(|doc| {
                doc.parse_args::<syn::Ident>()
                    .is_ok_and(|it| it == "hidden")
            })
    }

    fn define(&mut self, module: usize, name: String, is_public: bool, item: Item) {
        let target = Target::Item(self.items.len());
        self.bind(module, name, Binding::Defined(target));
        self.items.push(Definition {
            module,
            is_public,
            item,
        });
    }

    fn bind(&mut self, module: usize, name: String, binding: Binding) {
        if name != "_" {
            let names = &mut self.modules[module].names;
            names.entry(name).or_default().push(binding);
        }
    }

    fn add_impl(&mut self, module: usize, mut block: ItemImpl) -> Result<()> {
        for item in std::mem::take(&mut block.items) {
            let attributes = match &item {
                ImplItem::Const(item) => &item.attrs,
                ImplItem::Fn(item) => &item.attrs,
                ImplItem::Type(item) => &item.attrs,
                // The trait decides which items exist.
                ImplItem::Macro(_) if block.trait_.is_some() => continue,
                _ => bail!("unsupported item `{}`", item.to_token_stream()),
            };
            if is_compiled(attributes)? && self.is_promised(attributes) {
                block.items.push(item);
            }
        }
        self.impls.push((module, block));
        Ok(())
    }

    fn add_module(&mut self, place: &Place<'_>, item: ItemMod) -> Result<()> {
        let (module, name) = (self.modules.len(), item.ident.to_string());
        let parent = &self.modules[place.module];
        self.modules.push(Module {
            crate_name: parent.crate_name.clone(),
            parent: Some(place.module),
            is_public: is_public(&item.vis) && self.is_promised(&item.attrs),
            is_generated: parent.is_generated,
            ..Module::default()
        });
        let dir = &place.dir.join(&name);
        self.bind(place.module, name, Binding::Defined(Target::Module(module)));
        if let Some((_, items)) = item.content {
            let file = place.file;
            let place = Place { module, file, dir };
            let mut items = items.into_iter();
            return items.try_for_each(|item| self.add_item(&place, item));
        }
        let file = dir.with_extension("rs");
        if file.exists() {
            self.add_file(module, &file, dir)
        } else {
            self.add_file(module, &dir.join("mod.rs"), dir)
        }
    }

    fn add_macro(&mut self, place: &Place<'_>, item: ItemMacro) -> Result<()> {
        let tokens = item.mac.tokens.clone();
        if let Some(name) = item.ident.as_ref().map(ToString::to_string) {
            self.macros.insert(name.clone(), tokens);
            if has_attribute(&item.attrs, "macro_export") && self.is_promised(&item.attrs) {
                let root = self.crates[&self.modules[place.module].crate_name];
                self.define(root, name, true, Item::Macro(item));
            }
            return Ok(());
        }
        // A macro that wraps an `impl` block, such as `implement!`, exports what that block does.
        if let Ok(block) = syn::parse2::<ItemImpl>(tokens.clone()) {
            return self.add_impl(place.module, block);
        }
        let name = item.mac.path.segments.last().map(|last| &last.ident);
        let name = name.context("a path is never empty")?.to_string();
        let file = match (name.as_str(), self.macros.get(&name)) {
            (_, Some(rules)) => {
                let expanded = macros::expand(rules.clone(), &tokens)
                    .with_context(|| format!("cannot expand `{name}!`"))?;
                return self.add_tokens(place, expanded);
            }
            ("include", _) => place.file.with_file_name("").join(concatenate(tokens)),
            ("include_proto", _) => self.protobuf_dir.join(concatenate(tokens) + ".rs"),
            ("task_local" | "thread_local", _) if !tokens.to_string().contains("pub static") => {
                return Ok(());
            }
            _ => bail!("cannot expand `{name}!`, which is not defined in the workspace"),
        };
        self.add_file(place.module, &file, place.dir)
    }

    fn add_imports(&mut self, module: usize, tree: &UseTree, prefix: &[String], is_public: bool) {
        let extend = |name: &syn::Ident| {
            let name = (name != "self" || prefix.is_empty()).then(|| name.to_string());
            prefix.iter().cloned().chain(name).collect::<Vec<_>>()
        };
        match tree {
            UseTree::Path(next) => {
                self.add_imports(module, &next.tree, &extend(&next.ident), is_public);
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_imports(module, tree, prefix, is_public);
                }
            }
            UseTree::Glob(_) => self.modules[module].globs.push((prefix.into(), is_public)),
            UseTree::Name(import) => {
                let path = extend(&import.ident);
                let name = path[path.len() - 1].clone();
                self.bind(module, name, Binding::Imported { path, is_public });
            }
            UseTree::Rename(import) => {
                let (name, path) = (import.rename.to_string(), extend(&import.ident));
                self.bind(module, name, Binding::Imported { path, is_public });
            }
        }
    }
}

pub(super) fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub(super) fn has_attribute(attributes: &[Attribute], name: &str) -> bool {
    attributes.iter().any(|found| found.path().is_ident(name))
}

/// Evaluates the `cfg` attributes for a build on 64-bit Linux.
fn is_compiled(attributes: &[Attribute]) -> Result<bool> {
    for attribute in attributes {
        if attribute.path().is_ident("cfg") && !holds(&attribute.parse_args()?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn holds(condition: &Meta) -> Result<bool> {
    let name = condition.path().require_ident()?.to_string();
    Ok(match condition {
        Meta::Path(_) => name == "unix",
        Meta::NameValue(pair) => match concatenate(pair.value.to_token_stream()).as_str() {
            feature if name == "feature" => !INTERNAL_FEATURES.contains(&feature),
            value => ["linux", "64"].contains(&value),
        },
        Meta::List(list) => {
            let parts = list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)?;
            let parts = parts.iter().map(holds).collect::<Result<Vec<_>>>()?;
            match name.as_str() {
                "any" => parts.contains(&true),
                "not" => !parts.contains(&true),
                _ => !parts.contains(&false),
            }
        }
    })
}

/// Joins the contents of all string literals, as `concat!` does.
fn concatenate(tokens: TokenStream) -> String {
    let parts = tokens.into_iter().map(|token| match token {
        TokenTree::Group(group) => concatenate(group.stream()),
        TokenTree::Literal(literal) => literal.to_string().trim_matches('"').to_owned(),
        _ => String::new(),
    });
    parts.collect()
}

/// Empties the bodies of functions, which would take most of the parsing time.
fn without_bodies(tokens: TokenStream) -> TokenStream {
    let (mut after_fn, mut in_signature) = (false, false);
    let tokens = tokens.into_iter().map(|token| {
        // In a function pointer type, no name follows `fn`.
        in_signature |= after_fn && matches!(token, TokenTree::Ident(_));
        after_fn = matches!(&token, TokenTree::Ident(word) if word == "fn");
        match token {
            TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                let is_body = std::mem::take(&mut in_signature);
                let contents = (!is_body).then(|| without_bodies(group.stream()));
                Group::new(Delimiter::Brace, contents.unwrap_or_default()).into()
            }
            token => {
                in_signature &= !matches!(&token, TokenTree::Punct(end) if end.as_char() == ';');
                token
            }
        }
    });
    tokens.collect()
}
