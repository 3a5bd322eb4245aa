//! Checks structs and enums: their fields, their variants and their derived traits.

use proc_macro2::TokenStream;
use quote::quote;
use syn::punctuated::Punctuated;
use syn::{Attribute, Field, Generics, ItemEnum, ItemStruct, Member, Path, Token, parse_quote};

use super::{Writer, compact};
use crate::api::names::{Target, segments};
use crate::api::rewrite::to_path;
use crate::api::source::{has_attribute, is_public};

impl Writer<'_> {
    pub(super) fn structure(&mut self, item: &ItemStruct, path: &Path, preferred: &Path) {
        let generics = self.nominal_type(&item.attrs, &item.generics, path, preferred);
        for (name, field) in item.fields.members().zip(&item.fields) {
            if is_public(&field.vis) && path == preferred {
                self.field(&generics, path, &quote!(#path), &name, field);
            }
        }
        if is_exhaustive(&item.attrs) && item.fields.iter().all(|f| is_public(&f.vis)) {
            let (parameters, arguments, bounds) = generics.split_for_impl();
            let pattern = full_pattern(&item.fields);
            let code = quote!(fn check #parameters(x: &#path #arguments) #bounds {
                let #path #pattern = x;
            });
            self.add("", &code);
        }
    }

    pub(super) fn enumeration(&mut self, item: &ItemEnum, path: &Path, preferred: &Path) {
        let generics = self.nominal_type(&item.attrs, &item.generics, path, preferred);
        let mut arms = Vec::new();
        for variant in &item.variants {
            let name = &variant.ident;
            for (member, field) in variant.fields.members().zip(&variant.fields) {
                if path == preferred {
                    self.field(&generics, path, &quote!(#path::#name), &member, field);
                }
            }
            let pattern = if has_attribute(&variant.attrs, "non_exhaustive") {
                quote!({ .. })
            } else {
                full_pattern(&variant.fields)
            };
            arms.push(quote!(#path::#name #pattern => {}));
        }
        arms.extend((!is_exhaustive(&item.attrs)).then(|| quote!(_ => {})));
        let (parameters, arguments, bounds) = generics.split_for_impl();
        let code = quote!(fn check #parameters(x: &#path #arguments) #bounds {
            match *x { #(#arms)* }
        });
        self.add("", &code);
    }

    /// Checks the traits of a type, or that another path leads to the same type.
    fn nominal_type(
        &mut self,
        attributes: &[Attribute],
        generics: &Generics,
        path: &Path,
        preferred: &Path,
    ) -> Generics {
        let generics = self.public_generics(generics);
        let arguments = generics.split_for_impl().1;
        let own = parse_quote!(#path #arguments);
        if path == preferred {
            for bound in attributes.iter().flat_map(derives) {
                let bound = self.derived_trait(bound);
                let mut generics = generics.clone();
                for parameter in generics.type_params_mut() {
                    parameter.bounds.push(parse_quote!(#bound));
                }
                self.implements(&generics, &own, &bound);
            }
            if self.is_thread_safe() && generics.type_params().next().is_none() {
                self.implements(&generics, &own, &parse_quote!(Send));
                self.implements(&generics, &own, &parse_quote!(Sync));
            }
        } else {
            let preferred = quote!(#preferred #arguments);
            self.same_type("", &generics, &quote!(#own), &preferred);
        }
        self.paths.self_type = Some(own);
        generics
    }

    /// Returns the trait that a derive macro implements.
    fn derived_trait(&self, mut derive: Path) -> Path {
        for target in self.api.source.resolve(self.module, &segments(&derive)) {
            if let Target::External(path) = target {
                derive = to_path(&path);
            }
        }
        match compact(&derive).as_str() {
            "Debug" => parse_quote!(std::fmt::Debug),
            "Hash" => parse_quote!(std::hash::Hash),
            "arbitrary::Arbitrary" => parse_quote!(arbitrary::Arbitrary<'static>),
            "prost::Enumeration" => parse_quote!(Into<i32>),
            "prost::Oneof" => parse_quote!(Sized),
            "serde::Deserialize" => parse_quote!(serde::de::DeserializeOwned),
            "thiserror::Error" => parse_quote!(std::error::Error),
            _ => derive,
        }
    }

    /// Checks one field of the struct or variant `owner`, which belongs to the type at `path`.
    fn field(
        &mut self,
        generics: &Generics,
        path: &Path,
        owner: &TokenStream,
        name: &Member,
        field: &Field,
    ) {
        let (parameters, arguments, bounds) = generics.split_for_impl();
        let check = |expected: TokenStream| {
            quote!(fn check #parameters(x: &mut #path #arguments) #bounds {
                if let #owner { #name: field, .. } = x {
                    let _: &mut *mut (#expected) = &mut &raw mut *field;
                }
            })
        };
        let variant = compact(owner).split_off(compact(path).len());
        let member = format!("{variant}.{}", compact(name));
        let expected = self.public_type(&field.ty);
        if !self.add(&member, &check(quote!(#expected))) {
            self.add(&member, &check(quote!(_)));
        } else if has_attribute(&field.attrs, "from") {
            let own = parse_quote!(#path #arguments);
            self.implements(generics, &own, &parse_quote!(From<#expected>));
        }
    }
}

fn is_exhaustive(attributes: &[Attribute]) -> bool {
    !has_attribute(attributes, "non_exhaustive")
}

/// Returns a pattern that lists all fields. It compiles only where the constructor does.
fn full_pattern(fields: &syn::Fields) -> TokenStream {
    let names = fields.members();
    match fields {
        syn::Fields::Named(_) => quote!({ #(#names: _),* }),
        syn::Fields::Unnamed(_) => {
            let wildcards = names.map(|_| quote!(_));
            quote!((#(#wildcards),*))
        }
        syn::Fields::Unit => quote!(),
    }
}

fn derives(attribute: &Attribute) -> Punctuated<Path, Token![,]> {
    let is_derive = attribute.path().is_ident("derive");
    let list = is_derive.then(|| attribute.parse_args_with(Punctuated::parse_terminated));
    list.and_then(Result::ok).unwrap_or_default()
}
