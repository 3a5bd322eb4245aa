//! Requires new public types to be `#[non_exhaustive]`, so that later releases can extend them.

use std::collections::BTreeSet;

use syn::{Item, Type};

use super::names::{Api, Target, segments};
use super::source::{has_attribute, is_public};

/// Reports each exhaustive type that no released path leads to.
pub(super) fn check(api: &Api, released_paths: &BTreeSet<Vec<String>>) -> Vec<String> {
    let mut released = BTreeSet::new();
    for export in &api.exports {
        if released_paths.contains(&export.path) {
            add_with_aliased(api, &export.target, &mut released);
        }
    }
    let mut problems = Vec::new();
    for (id, path) in &api.preferred_paths {
        let definition = &api.source.items[*id];
        let is_exhaustive = match &definition.item {
            Item::Enum(item) => !has_attribute(&item.attrs, "non_exhaustive"),
            // A private field also keeps other crates from constructing the struct.
            Item::Struct(item) => {
                !has_attribute(&item.attrs, "non_exhaustive")
                    && !item.fields.is_empty()
                    && item.fields.iter().all(|field| is_public(&field.vis))
            }
            _ => false,
        };
        let is_generated = api.source.modules[definition.module].is_generated;
        if is_exhaustive && !is_generated && !released.contains(id) {
            let path = path.join("::");
            problems.push(format!("{path} is new; mark it `#[non_exhaustive]`"));
        }
    }
    problems
}

/// Adds an item to `items` and, if it is a type alias, the type that it stands for.
fn add_with_aliased(api: &Api, target: &Target, items: &mut BTreeSet<usize>) {
    if let Target::Item(id) = target
        && items.insert(*id)
        && let definition = &api.source.items[*id]
        && let Item::Type(alias) = &definition.item
        && let Type::Path(aliased) = &*alias.ty
    {
        for target in api
            .source
            .resolve(definition.module, &segments(&aliased.path))
        {
            add_with_aliased(api, &target, items);
        }
    }
}
