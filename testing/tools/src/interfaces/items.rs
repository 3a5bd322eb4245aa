//! Converts JSON, OpenAPI documents and metrics to sets of names that can be compared.

use std::collections::BTreeSet;

use serde_json::Value;

#[derive(Default)]
pub(super) struct Items {
    names: BTreeSet<String>,
    /// The paths of nulls and of the elements of empty arrays, whose types are unknown.
    unknown: BTreeSet<String>,
}

impl Items {
    pub(super) fn add(&mut self, name: String) {
        self.names.insert(name);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }

    pub(super) fn missing_from(&self, new: &Items) -> Vec<&str> {
        // Another element of an array may show the type.
        let is_typed = |path| new.iter().any(|name| is_below(name, path));
        let unknown = new.unknown.iter().map(String::as_str);
        let unknown: Vec<_> = unknown.filter(|path| !is_typed(*path)).collect();
        let missing = self.iter().filter(|name| !new.names.contains(*name));
        missing
            .filter(|name| !unknown.iter().any(|path| is_below(name, path)))
            .collect()
    }

    /// Adds the path and the type of every field.
    pub(super) fn add_json(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => {
                self.unknown.insert(path.to_owned());
                return;
            }
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(elements) => {
                for element in elements.iter().chain([&Value::Null]) {
                    self.add_json(&format!("{path}[]"), element);
                }
                "array"
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    let path = format!("{path}.{name}");
                    self.add_json(&path, field);
                    self.add(path);
                }
                "object"
            }
        };
        self.add(format!("{path} ({kind})"));
    }

    /// Adds every route with its parameters, and the fields of its request and successful response.
    pub(super) fn add_openapi(&mut self, document: &Value) {
        self.add_schema("problem ", &document["components"]["schemas"]["problem"]);
        // Only the dashboard of the same release loads these files.
        for (path, methods) in fields(&document["paths"]).filter(|it| !it.0.starts_with("/page/")) {
            for (method, operation) in fields(methods) {
                let route = format!("{} {path}", method.to_uppercase());
                for parameter in elements(&operation["parameters"]) {
                    let name = format!("{route}: {} in {}", parameter["name"], parameter["in"]);
                    self.add_schema(&name, &parameter["schema"]);
                }
                for (part, body) in [
                    ("request", &operation["requestBody"]),
                    ("response", &operation["responses"]["200"]),
                ] {
                    for (media, content) in fields(&body["content"]) {
                        self.add_schema(&format!("{route}: {media} {part} "), &content["schema"]);
                    }
                }
                self.add(route);
            }
        }
    }

    fn add_schema(&mut self, path: &str, schema: &Value) {
        self.add(path.to_owned());
        for value in elements(&schema["enum"]) {
            self.add(format!("{path} = {value}"));
        }
        for (name, field) in fields(&schema["properties"]) {
            self.add_schema(&format!("{path}.{name}"), field);
        }
        for (keyword, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
            if schema[keyword].is_object() {
                self.add_schema(&format!("{path}{suffix}"), &schema[keyword]);
            }
        }
        for keyword in ["allOf", "anyOf", "oneOf"] {
            for alternative in elements(&schema[keyword]) {
                self.add_schema(path, alternative);
            }
        }
    }

    /// Adds the type of every family, and the name and label names of every series.
    pub(super) fn add_metrics(&mut self, text: &str) {
        for line in text.lines() {
            if let Some(family) = line.strip_prefix("# TYPE ") {
                self.add(family.to_owned());
            } else if !line.starts_with('#')
                && let Some((name, rest)) = line.split_once(['{', ' '])
            {
                self.add(name.to_owned());
                for (label, _value) in rest.split("\",").filter_map(|pair| pair.split_once("=\"")) {
                    self.add(format!("{name}{{{label}}}"));
                }
            }
        }
    }
}

/// Returns whether the item `name` describes the value at `path`.
fn is_below(name: &str, path: &str) -> bool {
    name.strip_prefix(path)
        .is_some_and(|rest| rest.starts_with(['.', '[', ' ']))
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case replaces a text in `old`, and lists the items that are then missing.
    fn check(add: fn(&mut Items, &str), old: &str, cases: &[(&str, &str, &[&str])]) {
        for (from, to, expected) in cases {
            let (mut before, mut after) = Default::default();
            add(&mut before, old);
            add(&mut after, &old.replace(from, to));
            assert_eq!(before.missing_from(&after), *expected, "{from} to {to}");
        }
    }

    #[test]
    fn reports_renamed_and_retyped_fields_but_not_absent_values() {
        check(
            |items, text| items.add_json("", &text.parse().unwrap()),
            r#"{"a":[{"b":1}],"c":null}"#,
            &[
                ("b", "x", &[".a[].b", ".a[].b (number)"]),
                ("c", "x", &[".c"]),
                ("1", "true", &[".a[].b (number)"]),
                ("1", r#"null,"new":2"#, &[]),
                (r#"{"b":1}"#, "", &[]),
            ],
        );
    }

    #[test]
    fn reports_changed_routes_parameters_and_schemas() {
        check(
            |items, text| items.add_openapi(&text.parse().unwrap()),
            r#"{"paths":{"/a":{"get":{},"put":{"parameters":[{"name":"ttl","in":"query"}],
               "requestBody":{"content":{"json":{"schema":{"oneOf":[{"properties":{"key":{}}}]}}}}}}}}"#,
            &[
                ("get", "post", &["GET /a"]),
                ("query", "header", &[r#"PUT /a: "ttl" in "query""#]),
                ("key", "name", &["PUT /a: json request .key"]),
            ],
        );
    }

    #[test]
    fn reports_changed_metrics_and_labels() {
        check(
            Items::add_metrics,
            "# TYPE m gauge\nm{x=\"1\",y=\"1\"} 1\nz 1",
            &[
                ("gauge", "counter", &["m gauge"]),
                ("y", "w", &["m{y}"]),
                ("z", "w", &["z"]),
                ("1", "2", &[]),
            ],
        );
    }
}
