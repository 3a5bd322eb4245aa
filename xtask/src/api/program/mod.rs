//! Generates the program that uses everything in a release's API.
//!
//! The program is a list of checks, each of which compiles against the release itself. It names
//! every public path. Signatures, fields, variants and trait implementations are checked unless
//! they involve a type that other crates cannot name; then only their names are.

mod functions;
mod traits;
mod types;

use proc_macro2::TokenStream;
use quote::quote;
use syn::visit_mut::VisitMut as _;
use syn::{GenericParam, Generics, Item, Path, Type};

use super::names::{Api, Target};
use super::rewrite::{PublicPaths, to_path};

/// The crates whose types and futures must all remain usable across threads.
const THREAD_SAFE_CRATES: [&str; 4] =
    ["hstore_check", "hstore_client", "hstore_core", "hstore_net"];

/// Rust items that compile only if a part of the API is unchanged.
pub(super) struct Check {
    /// The subject, for error messages.
    pub(super) item: String,
    pub(super) code: String,
}

/// Returns the checks for all of `api`.
pub(super) fn generate(api: &Api) -> Vec<Check> {
    let mut checks = Vec::new();
    for export in &api.exports {
        let (item, path) = (export.path.join("::"), to_path(&export.path));
        checks.push(Check {
            item: item.clone(),
            code: format!("use {item} as _;"),
        });
        if let Target::Item(id) = export.target {
            let definition = &api.source.items[id];
            let preferred = to_path(&api.preferred_paths[&id]);
            let mut writer = Writer::new(api, definition.module, item, &mut checks);
            writer.item(&definition.item, &path, &preferred);
        }
    }
    for (module, block) in &api.source.impls {
        Writer::new(api, *module, String::new(), &mut checks).impl_block(block);
    }
    checks
}

/// Writes the checks for one declaration.
struct Writer<'a> {
    api: &'a Api,
    module: usize,
    paths: PublicPaths<'a>,
    item: String,
    checks: &'a mut Vec<Check>,
}

impl<'a> Writer<'a> {
    fn new(api: &'a Api, module: usize, item: String, checks: &'a mut Vec<Check>) -> Writer<'a> {
        Writer {
            api,
            module,
            paths: PublicPaths::new(api, module),
            item,
            checks,
        }
    }

    fn item(&mut self, item: &Item, path: &Path, preferred: &Path) {
        match item {
            Item::Const(item) => {
                let expected = self.public_type(&item.ty);
                self.add("", &quote!(const _: #expected = #path;));
            }
            Item::Static(item) => {
                let expected = self.public_type(&item.ty);
                let code = quote!(fn check() -> *const #expected { &raw const #path });
                self.add("", &code);
            }
            Item::Fn(item) => self.function("", &item.sig, &Generics::default(), &quote!(#path)),
            Item::Enum(item) => self.enumeration(item, path, preferred),
            Item::Struct(item) => self.structure(item, path, preferred),
            Item::Trait(item) => self.trait_definition(item, path, preferred),
            Item::Type(item) => {
                let generics = self.public_generics(&item.generics);
                let (arguments, aliased) =
                    (generics.split_for_impl().1, self.public_type(&item.ty));
                self.same_type("", &generics, &quote!(#path #arguments), &quote!(#aliased));
            }
            _ => {}
        }
    }

    /// Adds a check, unless a private item was found since the last one. Returns whether it did.
    fn add(&mut self, member: &str, code: &TokenStream) -> bool {
        if std::mem::take(&mut self.paths.found_private) {
            return false;
        }
        // The names in another crate's glob are unknown, so the import is repeated.
        let source = &self.api.source;
        let globs = source.modules[self.module].globs.iter();
        let targets = globs.flat_map(|(path, _)| source.resolve(self.module, path));
        let imports = targets.filter_map(|target| match target {
            Target::External(path) => Some(to_path(&path)),
            _ => None,
        });
        self.checks.push(Check {
            item: format!("{}{member}", self.item),
            code: quote!(#(use #imports::*;)* #code).to_string(),
        });
        true
    }

    /// Requires two types to be equal. Behind a pointer, no coercion hides a difference.
    fn same_type(&mut self, member: &str, generics: &Generics, a: &TokenStream, b: &TokenStream) {
        let (parameters, _, bounds) = generics.split_for_impl();
        let code = quote!(fn check #parameters(x: *mut *mut (#a)) -> *mut *mut (#b) #bounds { x });
        self.add(member, &code);
    }

    fn public_type(&mut self, written: &Type) -> Type {
        let mut public = written.clone();
        self.paths.visit_type_mut(&mut public);
        public
    }

    fn public_generics(&mut self, written: &Generics) -> Generics {
        let mut public = written.clone();
        self.paths.visit_generics_mut(&mut public);
        public
    }

    fn is_thread_safe(&self) -> bool {
        THREAD_SAFE_CRATES.contains(&self.api.source.modules[self.module].crate_name.as_str())
    }
}

/// Returns the names of the type and const parameters, for a turbofish.
fn explicit_arguments(generics: &Generics) -> Vec<&syn::Ident> {
    let names = generics
        .params
        .iter()
        .filter_map(|parameter| match parameter {
            GenericParam::Type(parameter) => Some(&parameter.ident),
            GenericParam::Const(parameter) => Some(&parameter.ident),
            GenericParam::Lifetime(_) => None,
        });
    names.collect()
}

/// Formats tokens for an error message.
fn compact(tokens: &impl quote::ToTokens) -> String {
    tokens.to_token_stream().to_string().replace(' ', "")
}
