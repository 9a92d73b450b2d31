//! Property tests: no input makes loading the configuration panic.

use proptest::prelude::*;

use super::*;

/// Generates nearly valid values, so that the readers behind the TOML parser are exercised.
fn value() -> impl Strategy<Value = String> {
    prop_oneof![
        any::<i64>().prop_map(|number| number.to_string()),
        any::<f64>().prop_map(|number| format!("{number:?}")),
        "[0-9]{0,20}(ms|s|m|h|d|B|KiB|MiB|GiB|%)?".prop_map(|text| format!("{text:?}")),
        "[0-9]{0,6}@[a-z\\[\\]:]{0,6}:[0-9]{0,6}".prop_map(|text| format!("[{text:?}]")),
        "(true|false|from-hostname|\\[|\\]|\\{\\}|off|mqtt|\"|,|=)",
        ".{0,12}",
    ]
}

fn key() -> impl Strategy<Value = String> {
    let known: Vec<String> = known_keys().into_iter().collect();
    prop_oneof![prop::sample::select(known), "[a-z_.0-9]{0,12}", ".{0,8}"]
}

proptest! {
    #[test]
    fn in_a_file(lines in prop::collection::vec((key(), value()), 0..6), noise in ".{0,20}") {
        let text: String = lines.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
        load(&text, &[], &[]).ok();
        load(&format!("{text}{noise}"), &[], &[]).ok();
        load(&text.replace(".0.", "."), &[], &[]).ok();
    }

    #[test]
    fn in_variables_and_flags(pairs in prop::collection::vec((key(), value()), 0..6)) {
        let names: Vec<(String, String)> = pairs
            .iter()
            .map(|(key, value)| (format!("HOLDFAST_{}", key.to_uppercase().replace('.', "__")), value.clone()))
            .collect();
        let environment: Vec<(&str, &str)> = names.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
        load(MEMBER, &environment, &[]).ok();
        let flags: Vec<(&str, &str)> = pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        load(MEMBER, &[], &flags).ok();
    }
}
