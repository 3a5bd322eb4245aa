//! Checks functions and methods, by calling each from a function with its released signature.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::VisitMut as _;
use syn::{
    FnArg, Generics, ImplItem, ItemImpl, ReceiverKind, Signature, Type, TypeParamBound,
    WherePredicate, parse_quote,
};

use super::{Writer, compact, explicit_arguments};
use crate::api::rewrite::{NameElided, Qualify, RequireSend};
use crate::api::source::is_public;

impl Writer<'_> {
    pub(super) fn impl_block(&mut self, block: &ItemImpl) {
        let mut generics = self.public_generics(&block.generics);
        generics.params.insert(0, parse_quote!('elided));
        let mut own = self.public_type(&block.self_ty);
        NameElided(parse_quote!('elided)).visit_type_mut(&mut own);
        if self.paths.found_private {
            return;
        }
        self.item = compact(&own);
        self.paths.self_type = Some(own.clone());
        match &block.trait_ {
            Some((bound, _)) => self.trait_impl(block, &generics, &own, bound),
            None => self.inherent_items(block, &generics, &own),
        }
    }

    fn inherent_items(&mut self, block: &ItemImpl, generics: &Generics, own: &Type) {
        let (parameters, _, bounds) = generics.split_for_impl();
        for item in &block.items {
            match item {
                ImplItem::Const(item) if is_public(&item.vis) => {
                    let (name, expected) = (&item.ident, self.public_type(&item.ty));
                    let member = format!("::{name}");
                    let check = |expected: TokenStream| quote!(fn check #parameters() #bounds { let _: #expected = <#own>::#name; });
                    if !self.add(&member, &check(quote!(#expected))) {
                        self.add(&member, &check(quote!(_)));
                    }
                }
                ImplItem::Fn(item) if is_public(&item.vis) => {
                    let name = &item.sig.ident;
                    let callee = quote!(<#own>::#name);
                    self.function(&format!("::{name}"), &item.sig, generics, &callee);
                }
                _ => {}
            }
        }
    }

    /// `outer` holds the parameters of the `impl` block.
    pub(super) fn function(
        &mut self,
        member: &str,
        released: &Signature,
        outer: &Generics,
        callee: &TokenStream,
    ) {
        let mut caller = as_free_function(released);
        self.paths.visit_signature_mut(&mut caller);
        merge(&mut caller.generics, outer.clone());

        let types = explicit_arguments(&released.generics);
        let values = (0..caller.inputs.len()).map(|index| format_ident!("a{index}"));
        let call = quote!(#callee::<#(#types),*>(#(#values),*));
        let wait = caller.asyncness.map(|_| quote!(.await));
        if !self.add(member, &quote!(#caller { #call #wait })) {
            // The name of a free function is checked with the other paths.
            if !member.is_empty() {
                let (parameters, _, bounds) = outer.split_for_impl();
                let code = quote!(fn check #parameters() #bounds { let _ = #callee; });
                self.add(member, &code);
            }
        } else if caller.asyncness.is_some() && self.is_thread_safe() {
            caller.output = syn::ReturnType::Default;
            RequireSend.visit_signature_mut(&mut caller);
            self.add(member, &quote!(#caller { let _: &dyn Send = &#call; }));
        }
    }
}

/// Names the function `check` and its parameters `a0`, `a1`, ..., which includes the receiver.
fn as_free_function(released: &Signature) -> Signature {
    let mut free = released.clone();
    free.ident = parse_quote!(check);
    for (index, input) in free.inputs.iter_mut().enumerate() {
        let mut input_type: Type = match &*input {
            FnArg::Typed(input) => (*input.ty).clone(),
            FnArg::Receiver(receiver) => match &receiver.kind {
                ReceiverKind::Reference(_, lifetime, unique) => {
                    parse_quote!(&#lifetime #unique Self)
                }
                ReceiverKind::Typed(_, written) => (**written).clone(),
                _ => parse_quote!(Self),
            },
        };
        // In a method's return type, an elided lifetime is that of the borrowed receiver.
        if matches!(input, FnArg::Receiver(_)) {
            let written = input_type.clone();
            let mut name_elided = NameElided(parse_quote!('this));
            name_elided.visit_type_mut(&mut input_type);
            if input_type != written {
                name_elided.visit_return_type_mut(&mut free.output);
                free.generics.params.insert(0, parse_quote!('this));
            }
        }
        let name = format_ident!("a{index}");
        *input = parse_quote!(#name: #input_type);
    }
    free
}

/// Adds the parameters and bounds of an `impl` block to those of its method.
fn merge(method: &mut Generics, mut outer: Generics) {
    let predicates = |generics: &Generics| {
        let all = generics.where_clause.iter().flat_map(|all| &all.predicates);
        let on_types = all.filter_map(|predicate| match predicate {
            WherePredicate::Type(predicate) => Some(predicate.clone()),
            _ => None,
        });
        on_types.collect::<Vec<_>>()
    };
    // Another bound from the method could make `T::Name` ambiguous in those of the block.
    for predicate in predicates(&outer) {
        let parameter = predicate.bounded_ty;
        if predicates(method)
            .iter()
            .any(|own| own.bounded_ty == parameter)
            && let Some(TypeParamBound::Trait(bound)) = predicate.bounds.first()
        {
            Qualify(parameter, bound.path.clone()).visit_generics_mut(&mut outer);
        }
    }
    method.params.extend(outer.params);
    let bounds = outer
        .where_clause
        .into_iter()
        .flat_map(|all| all.predicates);
    method.make_where_clause().predicates.extend(bounds);
}
