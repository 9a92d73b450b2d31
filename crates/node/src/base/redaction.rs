//! Replaces the secrets in text with a placeholder.
//!
//! The input is often invalid, because it is about to appear in an error. Nothing here depends on
//! parsing it, and ambiguous parts are hidden.

/// The placeholder that is shown instead of a secret.
pub(crate) const HIDDEN: &str = "(not shown)";

const TOKEN_BYTES_MIN: usize = 16;

/// The words that mark a setting as secret, each with the number of typing errors to tolerate.
const SECRET_WORDS: [(&str, usize); 6] = [
    ("password", 2),
    ("pass", 0),
    ("secret", 1),
    ("token", 1),
    ("headers", 1),
    ("psk", 0),
];

/// Returns `url` without its username, password, query values and fragment, and without tokens in its path.
pub(crate) fn url(url: &str) -> String {
    let is_scheme = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let (scheme, rest) = match url.split_once("://") {
        Some((scheme, rest)) if is_scheme(scheme) => (format!("{scheme}://"), rest),
        Some(_) | None => (String::new(), url),
    };
    // A password may contain any delimiter unescaped, so it extends to the last `@`.
    match rest.rsplit_once('@') {
        None => format!("{scheme}{}", without_values(rest)),
        // Either the password contains a `?`, or the query contains the `@`.
        Some((before, _)) if before.contains(['?', '#']) => format!("{scheme}{HIDDEN}"),
        Some((_, after)) => format!("{scheme}{HIDDEN}@{}", without_values(after)),
    }
}

/// Returns the query parameter `NAME=VALUE` without its value.
pub(crate) fn parameter(parameter: &str) -> String {
    match parameter.split_once('=') {
        Some((name, value)) if !value.trim_matches('=').is_empty() => format!("{name}={HIDDEN}"),
        // A bare token, possibly with Base64 padding.
        Some(_) | None => HIDDEN.to_owned(),
    }
}

/// Returns the value of the setting `key` without secrets. The key may be misspelled.
pub(crate) fn setting(key: &str, value: &str) -> String {
    let is_url_key = ["url", "urls", "uri", "endpoint"]
        .iter()
        .any(|word| key.ends_with(word));
    if is_secret_key(key) && !value.is_empty() {
        HIDDEN.to_owned()
    } else if is_url_key || value.contains("://") {
        url(value)
    } else {
        value.to_owned()
    }
}

/// Returns whether the name of a setting suggests a secret, as opposed to the path of one.
pub(crate) fn is_secret_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let is_secret_word = |word: &str| {
        let mut known = SECRET_WORDS.iter();
        known.any(|(known, errors_max)| strsim::damerau_levenshtein(word, known) <= *errors_max)
    };
    !key.ends_with("file")
        && (key.contains("password") || key.split(['.', '_', '-']).any(is_secret_word))
}

/// Hides the query values and the fragment of a URL.
fn without_values(url: &str) -> String {
    if let Some((before, _fragment)) = url.split_once('#') {
        return format!("{}#{HIDDEN}", without_values(before));
    }
    let Some((before, query)) = url.split_once('?') else {
        return without_tokens(url);
    };
    let parameters: Vec<String> = query.split('&').map(parameter).collect();
    format!("{}?{}", without_tokens(before), parameters.join("&"))
}

/// Hides the path segments that look random, as in the URLs of many webhooks.
fn without_tokens(url: &str) -> String {
    let is_token = |segment: &str| {
        segment.len() >= TOKEN_BYTES_MIN
            && segment.contains(|it: char| it.is_ascii_digit() || it.is_ascii_uppercase())
    };
    let segments = url.split('/').enumerate();
    let shown = segments.map(|(index, it)| {
        if index > 0 && is_token(it) {
            HIDDEN
        } else {
            it
        }
    });
    Vec::from_iter(shown).join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_without_secrets_is_unchanged() {
        for text in ["", "127.0.0.1:1", "https://x:8080/a/b/", "http://x y"] {
            assert_eq!(url(text), text);
        }
    }

    #[test]
    fn credentials_and_values_are_hidden_even_in_an_invalid_url() {
        for (text, expected) in [
            ("http://x:pw@x:1/a", "http://*@x:1/a"),
            ("http://x@x", "http://*@x"),
            (
                "https://x/hook/a1b2c3d4e5f6g7h8/v1?a=b",
                "https://x/hook/*/v1?a=*",
            ),
            ("http://x:p@w/1@x/a?b=c", "http://*@x/a?b=*"),
            ("http://x:p?w@x/a", "http://*"),
            ("http://x:p#w@x/a", "http://*"),
            ("http://x/a?user=b@c&token=d", "http://*"),
            ("wss://x/mqtt?a=b&c=d=e", "wss://x/mqtt?a=*&c=*"),
            ("wss://x/?dG9rZW4=&dG9rZQ==&token", "wss://x/?*&*&*"),
            ("http://x/?a=b#c", "http://x/?a=*#*"),
            ("x:pw@x/a", "*@x/a"),
            ("x:p://x@x", "*@x"),
            ("http:/x:pw@x", "*@x"),
        ] {
            assert_eq!(url(text), expected.replace('*', HIDDEN), "{text}");
        }
    }

    #[test]
    fn a_setting_is_hidden_according_to_its_name_and_value() {
        for (key, value, expected) in [
            ("auth.first_password", "a", HIDDEN),
            ("auth.first_pasword", "a", HIDDEN),
            ("cluster.secret", "a", HIDDEN),
            ("auth.first_password", "", ""),
            ("auth.passwd_file", "/a", "/a"),
            ("otlp.endpoint", "a:b@c", "(not shown)@c"),
            ("otlp.adress", "http://x?a=b", "http://x?a=(not shown)"),
            ("cluster.peers", "1@a:7400", "1@a:7400"),
        ] {
            assert_eq!(setting(key, value), expected, "{key}");
        }
    }
}
