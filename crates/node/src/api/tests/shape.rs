//! The structure of a JSON value, read from a JSON Schema, and how a type serializes its fields.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

/// The variant that stands for the values of later releases. It is not part of the API.
pub(super) const FALLBACK: &str = "unknown";
/// The pattern with which schemars describes the keys of a map by number.
pub(super) const NUMBER_KEY: &str = r"^\d+$";

/// Deserializes a value into an API type and serializes it again. `None` if the type rejects it.
pub(super) type RoundTrip = fn(Value) -> Option<Value>;

/// How a type serializes one of its fields.
#[derive(Clone, Copy)]
pub(super) struct Presence {
    pub(super) is_nullable: bool,
    pub(super) may_be_omitted: bool,
}

/// The presence of each field, by `Schema.field`.
pub(super) type Presences = BTreeMap<String, Presence>;

/// A schema with its references resolved, and without its descriptions and value ranges.
#[derive(Default)]
pub(super) struct Shape {
    /// The JSON types other than `null`.
    types: BTreeSet<String>,
    /// The values of an enumerated string.
    values: BTreeSet<String>,
    properties: BTreeMap<String, Self>,
    /// The elements of an array, or the values of a map.
    element: Option<Box<Self>>,
    /// The length of a tuple.
    length: Option<usize>,
    /// The name of the referenced schema; empty for an inline one.
    name: String,
}

impl Shape {
    /// Reads `schema`, whose references point into `root`.
    pub(super) fn read(schema: &Value, root: &Value) -> Self {
        let mut shape = Self::default();
        shape.merge(schema, root);
        shape
    }

    fn merge(&mut self, schema: &Value, root: &Value) {
        if let Some((_, name)) = schema["$ref"].as_str().and_then(|it| it.rsplit_once('/')) {
            name.clone_into(&mut self.name);
        }
        let schema = resolve(schema, root);
        let types = strings(&schema["type"]).filter(|name| *name != "null");
        self.types.extend(types.map(str::to_owned));
        self.values.extend(enum_values(schema).map(str::to_owned));

        for keyword in ["allOf", "anyOf", "oneOf"] {
            for part in list(&schema[keyword]) {
                if part["required"] != json!([FALLBACK]) {
                    self.merge(part, root);
                }
            }
        }
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            let property = Self::read(property, root);
            self.properties.insert(name.clone(), property);
        }
        let tuple = &schema["prefixItems"];
        self.length = tuple.as_array().map(Vec::len).or(self.length);
        let elements = [
            &schema["items"],
            &schema["additionalProperties"],
            &schema["patternProperties"][NUMBER_KEY],
        ];
        for element in list(tuple).chain(elements) {
            if element.is_object() {
                self.element.get_or_insert_default().merge(element, root);
            }
        }
    }

    /// Determines how a type treats each absent or null property, by trying it. The derived schema
    /// does not reflect `skip_serializing_if` and `deserialize_with`.
    pub(super) fn probe(&self, round_trip: RoundTrip, found: &mut Presences) {
        let example = self.example();
        assert!(round_trip(example.clone()).is_some(), "rejected: {example}");
        self.probe_at("", &example, round_trip, found);
    }

    fn probe_at(
        &self,
        pointer: &str,
        example: &Value,
        round_trip: RoundTrip,
        found: &mut Presences,
    ) {
        for (name, property) in &self.properties {
            let inner = format!("{pointer}/{name}");
            let (mut absent, mut null) = (example.clone(), example.clone());
            let object = absent.pointer_mut(pointer).unwrap();
            object.as_object_mut().unwrap().remove(name);
            *null.pointer_mut(&inner).unwrap() = Value::Null;
            let (absent, null) = (round_trip(absent), round_trip(null));

            let presence = Presence {
                is_nullable: null.is_some_and(|json| json.pointer(&inner) == Some(&Value::Null)),
                may_be_omitted: absent.is_some_and(|json| json.pointer(&inner).is_none()),
            };
            found.insert(format!("{}.{name}", self.name), presence);
            property.probe_at(&inner, example, round_trip, found);
        }
        if let Some(element) = &self.element {
            element.probe_at(&format!("{pointer}/0"), example, round_trip, found);
        }
    }

    /// Returns a value with every property present. Arrays and maps have an element at `0`.
    fn example(&self) -> Value {
        let element = self.element.as_deref().map(Self::example);
        match (self.types.first().map(String::as_str), element) {
            (Some("array"), element) => json!(vec![element; self.length.unwrap_or(1)]),
            (Some("object"), Some(element)) => json!({ "0": element }),
            (Some("object"), None) => {
                let properties = self.properties.iter();
                let examples = properties.map(|(name, shape)| (name.clone(), shape.example()));
                Value::Object(examples.collect())
            }
            (Some("string"), _) => json!(self.values.first().map_or("text", String::as_str)),
            (Some("boolean"), _) => json!(true),
            _ => json!(1),
        }
    }
}

/// Returns the values that the schema of a string enumerates, without the fallback.
pub(super) fn enum_values(schema: &Value) -> impl Iterator<Item = &str> {
    let values = strings(&schema["enum"]).chain(strings(&schema["const"]));
    values.filter(|value| *value != FALLBACK)
}

/// Follows `$ref`, if `value` has one.
pub(super) fn resolve<'a>(value: &'a Value, root: &'a Value) -> &'a Value {
    let Some(reference) = value["$ref"].as_str() else {
        return value;
    };
    let target = root.pointer(reference.trim_start_matches('#'));
    target.unwrap_or_else(|| panic!("unresolved reference {reference}"))
}

pub(super) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns a string, or the strings in an array.
pub(super) fn strings(value: &Value) -> impl Iterator<Item = &str> {
    list(value).chain([value]).filter_map(Value::as_str)
}
