//! The structure of a JSON value, read from a JSON Schema, and the comparison of two structures.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

/// The variant that stands for the values of later releases. It is not part of the API.
const FALLBACK: &str = "unknown";

/// Deserializes a value into an API type and serializes it again. `None` if the type rejects it.
pub(super) type RoundTrip = fn(Value) -> Option<Value>;

/// Whether the server reads or writes a body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Request,
    Response,
}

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
    /// The alternatives of a union of objects, in order.
    variants: Vec<Self>,
    /// Whether an object accepts (`true`) or rejects unknown properties, if that is specified.
    additional: Option<bool>,
    is_nullable: bool,
    /// Whether the enclosing object is invalid without this property.
    is_required: bool,
    /// Whether the type may omit this property when it is serialized. Set by [`Shape::probe`].
    is_omitted: bool,
}

impl Shape {
    /// Reads `schema`, whose references point into `root`.
    pub(super) fn read(schema: &Value, root: &Value) -> Self {
        let mut shape = Self::default();
        shape.merge(schema, root);
        shape
    }

    fn merge(&mut self, schema: &Value, root: &Value) {
        let schema = resolve(schema, root);
        for name in strings(&schema["type"]) {
            if name == "null" {
                self.is_nullable = true;
            } else {
                self.types.insert(name.to_owned());
            }
        }
        let values = strings(&schema["enum"]).filter(|value| *value != FALLBACK);
        self.values.extend(values.map(str::to_owned));

        list(&schema["allOf"]).for_each(|part| self.merge(part, root));
        let alternatives = list(&schema["anyOf"]).chain(list(&schema["oneOf"]));
        let alternatives: Vec<_> = alternatives
            .filter(|alternative| alternative["required"] != json!([FALLBACK]))
            .collect();
        let is_object = |part: &&Value| resolve(part, root)["type"] == "object";
        if alternatives.iter().all(is_object) {
            let variants = alternatives.iter().map(|part| Self::read(part, root));
            self.variants.extend(variants);
        } else {
            alternatives.iter().for_each(|part| self.merge(part, root));
        }

        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            let mut property = Self::read(property, root);
            property.is_required = strings(&schema["required"]).any(|other| other == name);
            self.properties.insert(name.clone(), property);
        }
        let (items, additional) = (&schema["items"], &schema["additionalProperties"]);
        self.additional = additional.as_bool().or(self.additional);
        self.length = items.as_array().map(Vec::len).or(self.length);
        for element in list(items).chain([items, additional]) {
            if element.is_object() {
                self.element.get_or_insert_default().merge(element, root);
            }
        }
    }

    /// Determines how a type treats each absent or null property, by trying it. The derived schema
    /// does not reflect `skip_serializing_if` and `deserialize_with`.
    pub(super) fn probe(&mut self, round_trip: RoundTrip) {
        let example = self.example();
        assert!(round_trip(example.clone()).is_some(), "rejected: {example}");
        self.probe_at("", &example, round_trip);
    }

    fn probe_at(&mut self, pointer: &str, example: &Value, round_trip: RoundTrip) {
        for (name, property) in &mut self.properties {
            let inner = format!("{pointer}/{name}");
            let (mut absent, mut null) = (example.clone(), example.clone());
            let object = absent.pointer_mut(pointer).unwrap();
            object.as_object_mut().unwrap().remove(name);
            *null.pointer_mut(&inner).unwrap() = Value::Null;
            let (absent, null) = (round_trip(absent), round_trip(null));

            property.is_required = absent.is_none();
            property.is_omitted = absent.is_some_and(|json| json.pointer(&inner).is_none());
            property.is_nullable =
                null.is_some_and(|json| json.pointer(&inner) == Some(&Value::Null));
            property.probe_at(&inner, example, round_trip);
        }
        if let Some(element) = &mut self.element {
            element.probe_at(&format!("{pointer}/0"), example, round_trip);
        }
    }

    /// Records that the type omits `property` instead of serializing it as `null`.
    pub(super) fn omit_null(&mut self, property: &str) {
        let property = self.properties.get_mut(property).unwrap();
        property.is_nullable = false;
        property.is_omitted = true;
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

/// Collects the differences between the document and a type.
pub(super) struct Comparison<'a> {
    pub(super) direction: Direction,
    pub(super) differences: &'a mut BTreeSet<String>,
}

impl Comparison<'_> {
    /// Compares the values at `path`, and everything that they contain.
    pub(super) fn compare(&mut self, path: &str, document: &Shape, code: &Shape) {
        if document.types != code.types {
            let (document, code) = (&document.types, &code.types);
            return self.report(
                path,
                &format!("documented as {document:?}, but is {code:?}"),
            );
        }
        self.compare_constraints(path, document, code);

        let names = document.properties.keys().chain(code.properties.keys());
        for name in names.collect::<BTreeSet<_>>() {
            let path = format!("{path}.{name}");
            let (document, code) = (document.properties.get(name), code.properties.get(name));
            self.compare_optional(&path, document, code);
        }
        for index in 0..document.variants.len().max(code.variants.len()) {
            let path = format!("{path}(variant {index})");
            let (document, code) = (document.variants.get(index), code.variants.get(index));
            self.compare_optional(&path, document, code);
        }
        let (document, code) = (document.element.as_deref(), code.element.as_deref());
        self.compare_optional(&format!("{path}[]"), document, code);
    }

    fn compare_optional(&mut self, path: &str, document: Option<&Shape>, code: Option<&Shape>) {
        match (document, code) {
            (Some(document), Some(code)) => self.compare(path, document, code),
            (Some(_), None) => self.report(path, "only in the document"),
            (None, Some(_)) => self.report(path, "only in the type"),
            (None, None) => {}
        }
    }

    fn compare_constraints(&mut self, path: &str, document: &Shape, code: &Shape) {
        // In a request, `null` is equivalent to omitting the field, and need not be documented.
        let accepts_null = self.direction == Direction::Request && code.is_omitted;
        if code.is_nullable && !document.is_nullable {
            self.report(path, "nullable only in the type");
        }
        if document.is_nullable && !code.is_nullable && !accepts_null {
            self.report(path, "nullable only in the document");
        }
        // The document may require a field that has a default for the sake of earlier releases.
        if code.is_required && !document.is_required {
            self.report(path, "required only by the type");
        }
        if document.is_required && code.is_omitted {
            self.report(path, "required by the document, but the type may omit it");
        }
        // The document may list the values of a plain string, which the handler validates.
        if !code.values.is_empty() && document.values != code.values {
            let values: Vec<_> = document.values.symmetric_difference(&code.values).collect();
            self.report(path, &format!("enum values on one side only: {values:?}"));
        }
        // A type that keeps unknown fields leaves it to the handler to reject them.
        let rejects_unknown = |shape: &Shape| shape.additional == Some(false);
        if code.additional != Some(true) && rejects_unknown(document) != rejects_unknown(code) {
            self.report(path, "unknown properties are rejected on one side only");
        }
    }

    fn report(&mut self, path: &str, difference: &str) {
        self.differences.insert(format!("{path}: {difference}"));
    }
}

/// Follows `$ref`, if `value` has one.
pub(super) fn resolve<'a>(value: &'a Value, root: &'a Value) -> &'a Value {
    let Some(reference) = value["$ref"].as_str() else {
        return value;
    };
    let target = root.pointer(reference.trim_start_matches('#'));
    target.unwrap_or_else(|| panic!("unresolved reference {reference}"))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns a string, or the strings in an array.
fn strings(value: &Value) -> impl Iterator<Item = &str> {
    list(value).chain([value]).filter_map(Value::as_str)
}
