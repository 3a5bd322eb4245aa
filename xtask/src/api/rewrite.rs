//! Rewrites parts of a release's declarations so that they mean the same in another crate.

use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Expr, Item, Lifetime, Path, Type, parse_quote};

use super::names::{Api, Target, segments};

/// Replaces the paths that are written in a module with public ones.
pub(super) struct PublicPaths<'a> {
    api: &'a Api,
    module: usize,
    /// The replacement of `Self`, if any.
    pub(super) self_type: Option<Type>,
    /// The trait that `Self::Name` refers to.
    pub(super) self_trait: Option<Path>,
    /// Whether a path led to an item that other crates cannot name.
    pub(super) found_private: bool,
}

impl<'a> PublicPaths<'a> {
    pub(super) fn new(api: &'a Api, module: usize) -> PublicPaths<'a> {
        PublicPaths {
            api,
            module,
            self_type: None,
            self_trait: None,
            found_private: false,
        }
    }

    /// Resolves a path, preferring a type or a value.
    fn resolve(&self, path: &Path, is_type: bool) -> Option<Target> {
        let (source, names) = (&self.api.source, segments(path));
        if path.leading_colon.is_some() {
            return Some(Target::External(names));
        }
        let targets = source.resolve(self.module, &names).into_iter();
        targets.min_by_key(|target| source.is_type(target) != is_type)
    }

    fn rewrite(&mut self, path: &mut Path, is_type: bool) {
        visit_mut::visit_path_mut(self, path);
        let public = |id| self.api.preferred_paths.get(&id).cloned();
        let names = match self.resolve(path, is_type) {
            Some(Target::External(names)) => Some(names),
            Some(Target::Item(id)) => public(id),
            Some(Target::Member(id, rest)) => public(id).map(|names| [names, rest].concat()),
            // A module can have the name of a primitive type.
            Some(Target::Module(_)) => Some(segments(path)),
            None => None,
        };
        let Some(names) = names else {
            self.found_private = true;
            return;
        };
        let mut public = to_path(&names);
        for (new, old) in (public.segments.iter_mut().rev()).zip(path.segments.iter().rev()) {
            new.arguments = old.arguments.clone();
        }
        *path = public;
    }

    /// Returns the private item that `path` names, and a rewriter for its module.
    fn private_item(&self, path: &Path, is_type: bool) -> Option<(&'a Item, PublicPaths<'a>)> {
        match self.resolve(path, is_type)? {
            Target::Item(id) if !self.api.preferred_paths.contains_key(&id) => {
                let definition = &self.api.source.items[id];
                let paths = PublicPaths::new(self.api, definition.module);
                Some((&definition.item, paths))
            }
            _ => None,
        }
    }
}

impl VisitMut for PublicPaths<'_> {
    fn visit_attribute_mut(&mut self, _attribute: &mut Attribute) {}

    fn visit_path_mut(&mut self, path: &mut Path) {
        self.rewrite(path, true);
    }

    fn visit_type_mut(&mut self, found: &mut Type) {
        let Type::Path(typed) = found else {
            return visit_mut::visit_type_mut(self, found);
        };
        if let Some(qualifier) = &mut typed.qself {
            self.visit_type_mut(&mut qualifier.ty);
            if qualifier.position > 0 {
                self.rewrite(&mut typed.path, true);
                qualifier.position = typed.path.segments.len() - 1;
            }
        } else if let Some(own) = &self.self_type
            && typed.path.segments[0].ident == "Self"
        {
            *found = match (typed.path.segments.get(1), &self.self_trait) {
                (Some(name), Some(bound)) => parse_quote!(<#own as #bound>::#name),
                _ => own.clone(),
            };
        } else if let Some((Item::Type(alias), mut paths)) = self.private_item(&typed.path, true)
            && alias.generics.params.is_empty()
        {
            found.clone_from(&alias.ty);
            paths.visit_type_mut(found);
            self.found_private |= paths.found_private;
        } else {
            self.rewrite(&mut typed.path, true);
        }
    }

    /// Expressions occur as array lengths.
    fn visit_expr_mut(&mut self, found: &mut Expr) {
        let Expr::Path(named) = found else {
            return visit_mut::visit_expr_mut(self, found);
        };
        if let Some((Item::Const(constant), mut paths)) = self.private_item(&named.path, false) {
            let mut value = constant.expr.clone();
            paths.visit_expr_mut(&mut value);
            self.found_private |= paths.found_private;
            *found = parse_quote!((#value));
        } else {
            self.rewrite(&mut named.path, false);
        }
    }
}

/// Gives elided lifetimes a name, for use where elision follows other rules or none.
pub(super) struct NameElided(pub(super) Lifetime);

impl VisitMut for NameElided {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            lifetime.clone_from(&self.0);
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert_with(|| self.0.clone());
        visit_mut::visit_type_reference_mut(self, reference);
    }

    // Function types have their own elision.
    fn visit_type_fn_ptr_mut(&mut self, _function: &mut syn::TypeFnPtr) {}

    fn visit_parenthesized_generic_arguments_mut(
        &mut self,
        _arguments: &mut syn::ParenthesizedGenericArguments,
    ) {
    }
}

/// Rewrites `T::Name` as `<T as Trait>::Name`, for the given `T` and `Trait`.
pub(super) struct Qualify(pub(super) Type, pub(super) Path);

impl VisitMut for Qualify {
    fn visit_type_mut(&mut self, found: &mut Type) {
        let Qualify(parameter, bound) = &*self;
        if let Type::Path(typed) = &*found
            && typed.qself.is_none()
            && let [first, name] = typed.path.segments.iter().collect::<Vec<_>>()[..]
            && *parameter == parse_quote!(#first)
        {
            *found = parse_quote!(<#parameter as #bound>::#name);
        } else {
            visit_mut::visit_type_mut(self, found);
        }
    }
}

/// Adds `Send + Sync` to type parameters and `impl Trait` types.
pub(super) struct RequireSend;

impl VisitMut for RequireSend {
    fn visit_type_param_mut(&mut self, parameter: &mut syn::TypeParam) {
        parameter.bounds.push(parse_quote!(Send));
        parameter.bounds.push(parse_quote!(Sync));
    }

    fn visit_type_impl_trait_mut(&mut self, opaque: &mut syn::TypeImplTrait) {
        visit_mut::visit_type_impl_trait_mut(self, opaque);
        opaque.bounds.insert(0, parse_quote!(Send));
        opaque.bounds.insert(0, parse_quote!(Sync));
    }
}

pub(super) fn to_path(names: &[String]) -> Path {
    syn::parse_str(&names.join("::")).expect("the names come from parsed paths")
}
