//! Text as editors save it. What they change without changing the meaning is taken back here, for
//! every file that the broker reads: a byte order mark in front, line ends of Windows and of old
//! Macs, and in files of lines blanks at their ends.

use std::io;
use std::path::Path;

/// Why bytes are not the text that somebody meant to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EncodingError {
    /// What PowerShell's `>` and Notepad's "Unicode" write.
    #[error("the file is UTF-16: save it as UTF-8")]
    Utf16,
    /// An older encoding, or no text at all.
    #[error("line {0} is not UTF-8: save the file as UTF-8")]
    Line(usize),
}

/// Code units that must look alike before a file without a byte order mark is taken for UTF-16.
const UNITS_LOOKED_AT: usize = 4;
/// What stands in front of a text and is none of it; also in front of lines, where files were
/// joined.
const BYTE_ORDER_MARK: char = '\u{feff}';

impl From<EncodingError> for io::Error {
    fn from(problem: EncodingError) -> Self {
        Self::new(io::ErrorKind::InvalidData, problem)
    }
}

/// Reads a file of text.
///
/// # Errors
/// It cannot be read, or is no text: what it says names the line.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?)?)
}

/// The lines that say something, each with its number from 1: without those that are empty or begin
/// with `#`.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Without a comment behind it: `#` after a blank begins one.
pub(crate) fn without_comment(value: &str) -> &str {
    let begins = |(at, _): &(usize, &str)| {
        let (before, _) = value.split_at(*at);
        before.ends_with(char::is_whitespace)
    };
    let comment = value.match_indices('#').find(begins);
    let (value, _) = value.split_at(comment.map_or(value.len(), |(at, _)| at));
    trim(value)
}

/// The text of a file: UTF-8 without byte order marks, each line ended by `\n`.
///
/// # Errors
/// [`EncodingError`], to be told with the name of the file.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    if is_utf16(bytes) {
        return Err(EncodingError::Utf16);
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(normalized(text)),
        Err(error) => {
            let (good, _) = bytes.split_at(error.valid_up_to());
            let before = normalized(&String::from_utf8_lossy(good));
            Err(EncodingError::Line(1 + before.matches('\n').count()))
        }
    }
}

/// Decodes a text in which only some parts count, as in PEM: what is not UTF-8 is replaced.
///
/// # Errors
/// [`EncodingError::Utf16`].
pub(crate) fn decode_lossy(bytes: &[u8]) -> Result<String, EncodingError> {
    if is_utf16(bytes) {
        return Err(EncodingError::Utf16);
    }
    Ok(normalized(&String::from_utf8_lossy(bytes)))
}

/// Without what nobody sees at its ends: blanks of every kind, and marks that pages and editors
/// leave.
pub(crate) fn trim(text: &str) -> &str {
    let is_unseen =
        |c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}');
    text.trim_matches(is_unseen)
}

fn normalized(text: &str) -> String {
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.replace("\n\u{feff}", "\n")
}

/// By its byte order mark, or because every second byte is 0, which no other text has.
fn is_utf16(bytes: &[u8]) -> bool {
    let units = || bytes.chunks_exact(2).take(UNITS_LOOKED_AT);
    let all =
        |is_latin: fn(&[u8]) -> bool| units().count() == UNITS_LOOKED_AT && units().all(is_latin);
    bytes.starts_with(&[0xFF, 0xFE])
        || bytes.starts_with(&[0xFE, 0xFF])
        || all(|unit| matches!(unit, [1..=0xFF, 0]))
        || all(|unit| matches!(unit, [0, 1..=0xFF]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn marks_and_line_ends_of_editors_are_taken_back() {
        for text in [
            "a\nb\n",
            "\u{feff}a\nb\n",
            "a\r\nb\r\n",
            "a\rb\r",
            "\u{feff}a\r\n\u{feff}b\r\n",
        ] {
            assert_eq!(decode(text.as_bytes()).unwrap(), "a\nb\n", "{text:?}");
        }
    }

    #[test]
    fn what_is_not_utf_8_is_named() {
        let text = "user:mallory\n";
        for bytes in [
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
            utf16(&format!("\u{feff}{text}"), u16::to_le_bytes),
            utf16(&format!("\u{feff}{text}"), u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes), Err(EncodingError::Utf16));
            assert_eq!(decode_lossy(&bytes), Err(EncodingError::Utf16));
        }
        assert_eq!(decode(b"a\rb\r\nK\xE4the\n"), Err(EncodingError::Line(3)));
        assert_eq!(decode_lossy(b"K\xE4the\r\n").unwrap(), "K\u{fffd}the\n");
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn lines_that_say_nothing_are_passed_by_and_counted() {
        let text = "# a\n\n \tb #c \n  # d\ne#f";
        let lines: Vec<(usize, &str)> = lines(text).collect();
        assert_eq!(lines, [(3, "b #c"), (5, "e#f")]);
        assert_eq!(without_comment("b #c"), "b");
        assert_eq!(without_comment("e#f\t# g # h"), "e#f");
        assert_eq!(without_comment(" # g"), "");
    }

    #[test]
    fn what_nobody_sees_is_trimmed() {
        assert_eq!(trim(" \t\u{a0}\u{200b}a b\u{feff} \n"), "a b");
    }
}
