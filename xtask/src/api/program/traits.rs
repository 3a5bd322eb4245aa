//! Checks traits, by implementing them, and the traits that released types implement.

use proc_macro2::TokenStream;
use quote::quote;
use syn::visit_mut::VisitMut as _;
use syn::{
    FnArg, Generics, ImplItem, ItemImpl, ItemTrait, Path, ReturnType, TraitItem, Type, parse_quote,
};

use super::{Writer, compact, explicit_arguments};
use crate::api::rewrite::NameElided;

impl Writer<'_> {
    /// Implements the trait once with only its required items, and once with all of them.
    pub(super) fn trait_definition(&mut self, item: &ItemTrait, path: &Path, preferred: &Path) {
        let attribute = item
            .attrs
            .iter()
            .find(|found| found.path().is_ident("async_trait"));
        // A trait without items has a blanket implementation, with which another would conflict.
        for with_provided in [false, true].into_iter().filter(|_| !item.items.is_empty()) {
            let mut item = item.clone();
            self.paths.visit_item_trait_mut(&mut item);
            let arguments = item.generics.split_for_impl().1;
            let bound: Path = parse_quote!(#path #arguments);
            // `Other` supplies associated types that meet their bounds. It is named through the
            // preferred path, which must lead to the same trait.
            let mut generics = item.generics.clone();
            let other = parse_quote!(Other: #preferred #arguments);
            generics.params.push(other);
            let supertraits = &item.supertraits;
            let assumption = parse_quote!(Probe<Other>: #supertraits);
            generics.make_where_clause().predicates.push(assumption);
            let (parameters, _, bounds) = generics.split_for_impl();
            let members = item.items.iter();
            let members = members.filter_map(|member| implement(member, &bound, with_provided));
            let code = quote! {
                struct Probe<T>(*const T);
                #attribute
                impl #parameters #bound for Probe<Other> #bounds { #(#members)* }
            };
            self.add("", &code);
        }
    }

    pub(super) fn trait_impl(
        &mut self,
        block: &ItemImpl,
        generics: &Generics,
        own: &Type,
        bound: &Path,
    ) {
        let mut bound = bound.clone();
        self.paths.visit_path_mut(&mut bound);
        NameElided(parse_quote!('elided)).visit_path_mut(&mut bound);
        // Callers cannot depend on `Drop`.
        if bound.is_ident("Drop") || !self.implements(generics, own, &bound) {
            return;
        }
        self.paths.self_trait = Some(bound.clone());
        for item in &block.items {
            if let ImplItem::Type(item) = item {
                let (name, expected) = (&item.ident, self.public_type(&item.ty));
                let actual = quote!(<#own as #bound>::#name);
                self.same_type(&format!("::{name}"), generics, &actual, &quote!(#expected));
            }
        }
    }

    /// Requires `own` to implement `bound`. Returns whether both can be named.
    pub(super) fn implements(&mut self, generics: &Generics, own: &Type, bound: &Path) -> bool {
        let (parameters, _, bounds) = generics.split_for_impl();
        let mut extended = generics.clone();
        extended.params.push(parse_quote!(Own: ?Sized + #bound));
        let (extended, arguments) = (extended.split_for_impl().0, explicit_arguments(generics));
        let code = quote! {
            fn require #extended() #bounds {}
            fn check #parameters() #bounds { require::<#(#arguments,)* #own>() }
        };
        self.add(&format!(" as {}", compact(bound)), &code)
    }
}

/// Returns an implementation of a trait's member, or `None` if it is to be left out.
fn implement(member: &TraitItem, bound: &Path, with_provided: bool) -> Option<TokenStream> {
    match member {
        TraitItem::Const(member) if with_provided || member.default.is_none() => {
            let (name, declared) = (&member.ident, &member.ty);
            Some(quote!(const #name: #declared = loop {};))
        }
        TraitItem::Type(member) => {
            let name = &member.ident;
            Some(quote!(type #name = <Other as #bound>::#name;))
        }
        TraitItem::Fn(member) if with_provided || member.default.is_none() => {
            let mut signature = member.sig.clone();
            for input in &mut signature.inputs {
                if let FnArg::Typed(input) = input {
                    *input.pat = parse_quote!(_);
                }
            }
            // An opaque return type needs a value of a suitable type.
            let name = &signature.ident;
            let values = signature.inputs.iter().map(|_| quote!(loop {}));
            Some(match &signature.output {
                ReturnType::Type(_, output) if matches!(**output, Type::ImplTrait(_)) => {
                    quote!(#signature { <Other as #bound>::#name(#(#values),*) })
                }
                _ => quote!(#signature { loop {} }),
            })
        }
        _ => None,
    }
}
