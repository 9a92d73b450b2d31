//! Prepares text from a client for display: escapes the characters with which it could control a
//! terminal or forge a line, and shortens long names.

use std::borrow::Cow;
use std::fmt::Write as _;

/// A longer name is shortened for display.
const NAME_CHARS_MAX: usize = 128;
/// The number of final characters that a shortened name keeps, because names often differ at the end.
const TAIL_CHARS: usize = 25;
const ELLIPSIS: &str = "...";

/// Returns a name of at most 128 characters, in which `...` replaces the middle of a longer one.
pub(crate) fn shortened(name: &str) -> Cow<'_, str> {
    if name.chars().nth(NAME_CHARS_MAX).is_none() {
        return Cow::Borrowed(name);
    }
    let head: String = name
        .chars()
        .take(NAME_CHARS_MAX - ELLIPSIS.len() - TAIL_CHARS)
        .collect();
    let start = name.char_indices().nth_back(TAIL_CHARS - 1);
    let tail = start
        .and_then(|(start, _)| name.get(start..))
        .unwrap_or_default();
    Cow::Owned(format!("{head}{ELLIPSIS}{tail}"))
}

/// Returns `text` on one line, without control characters, line separators and bidirectional
/// controls. It allocates only if `text` has any.
///
/// The escapes are those of JSON (`\n`, `\u001b`), and backslashes are left unchanged. A compact
/// JSON document therefore keeps its meaning, and escaping twice changes nothing.
pub(crate) fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            _ if needs_escape(character) => {
                // Writing to a String cannot fail.
                write!(escaped, "\\u{:04x}", u32::from(character)).ok();
            }
            _ => escaped.push(character),
        }
    }
    Cow::Owned(escaped)
}

/// Returns whether `character` is C0, DEL or C1, a line or paragraph separator, or has the Unicode
/// property `Bidi_Control`.
fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_text_is_not_copied() {
        for text in ["", "sensors/7", "größer 温度 שלום", r"a\nb"] {
            assert!(matches!(printable(text), Cow::Borrowed(_)), "{text}");
        }
    }

    #[test]
    fn control_characters_are_escaped_once() {
        let escaped = printable("a\n\r\t\0\x1b[2J\x7f\u{9b}\u{2028}\u{202e}\u{2066}ä");
        assert_eq!(
            escaped,
            r"a\n\r\t\u0000\u001b[2J\u007f\u009b\u2028\u202e\u2066ä"
        );
        assert_eq!(printable(&escaped), escaped);
    }

    #[test]
    fn a_json_document_keeps_its_meaning() {
        let text: String = ('\0'..='\u{2100}').flat_map(|one| ['\\', one]).collect();
        let json = serde_json::to_string(&text).unwrap();
        let escaped = printable(&json);
        assert!(!escaped.contains(needs_escape));
        assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), text);
    }

    #[test]
    fn a_long_name_keeps_its_start_and_its_end() {
        let longest = "ä".repeat(NAME_CHARS_MAX);
        assert_eq!(shortened(&longest), longest);
        let expected = format!("{}...{}7", "ä".repeat(100), "ä".repeat(24));
        assert_eq!(shortened(&format!("{longest}7")), expected);
        assert_eq!(expected.chars().count(), NAME_CHARS_MAX);
    }
}
