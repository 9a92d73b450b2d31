//! Reads text files, and undoes the changes that editors make without changing the meaning: a byte
//! order mark, CRLF or CR line endings, and, in line-based files, whitespace around each line. The
//! broker uses it for every text file that it reads.

use std::io;
use std::path::Path;

/// Why a file is not UTF-8 text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EncodingError {
    /// UTF-16, as written by PowerShell's `>` and by Notepad's "Unicode" option.
    #[error("the file is UTF-16: save it as UTF-8")]
    Utf16,
    /// A legacy encoding or binary data, starting at this line.
    #[error("line {0} is not UTF-8: save the file as UTF-8")]
    Line(usize),
}

/// The number of code units checked to detect UTF-16 without a byte order mark.
const UTF16_SAMPLE_UNITS: usize = 4;
/// Appears at the start of a file, and at the start of a line where files were concatenated.
const BYTE_ORDER_MARK: char = '\u{feff}';

impl From<EncodingError> for io::Error {
    fn from(problem: EncodingError) -> Self {
        Self::new(io::ErrorKind::InvalidData, problem)
    }
}

/// Reads a text file.
///
/// # Errors
/// The file cannot be read, or is not UTF-8 ([`EncodingError`]).
pub(crate) fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&std::fs::read(path)?)?)
}

/// Reads a text file whose comments may have another encoding. `significant` returns the part of a
/// line that matters.
///
/// # Errors
/// The file cannot be read, or such a part is not UTF-8.
pub(crate) fn read_commented(path: &Path, significant: fn(&str) -> &str) -> io::Result<String> {
    Ok(decode_commented(&std::fs::read(path)?, significant)?)
}

/// Like [`read_commented`], for the content of a file.
///
/// # Errors
/// A significant part is not UTF-8.
pub(crate) fn decode_commented(
    bytes: &[u8],
    significant: fn(&str) -> &str,
) -> Result<String, EncodingError> {
    let text = decode_lossy(bytes)?;
    let invalid = lines(&text).find_map(|(number, line)| {
        significant(line)
            .contains(char::REPLACEMENT_CHARACTER)
            .then_some(number)
    });
    match invalid.filter(|_| str::from_utf8(bytes).is_err()) {
        Some(number) => Err(EncodingError::Line(number)),
        None => Ok(text),
    }
}

/// Returns the trimmed lines with their numbers, starting at 1. Skips empty lines and lines that
/// start with `#`.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Removes a trailing comment, which starts with `#` after whitespace, and trims the rest.
pub(crate) fn without_comment(value: &str) -> &str {
    let starts_comment = |(at, _): &(usize, &str)| {
        let (before, _) = value.split_at(*at);
        before.ends_with(char::is_whitespace)
    };
    let comment = value.match_indices('#').find(starts_comment);
    let (value, _) = value.split_at(comment.map_or(value.len(), |(at, _)| at));
    trim(value)
}

/// Decodes UTF-8, removes byte order marks, and converts line endings to `\n`.
///
/// # Errors
/// [`EncodingError`]. The caller adds the name of the file.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    if is_utf16(bytes) {
        return Err(EncodingError::Utf16);
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(normalized(text)),
        Err(error) => {
            let (valid, _) = bytes.split_at(error.valid_up_to());
            let before = normalized(&String::from_utf8_lossy(valid));
            Err(EncodingError::Line(1 + before.matches('\n').count()))
        }
    }
}

/// Decodes like [`decode`], but replaces invalid UTF-8. Suits formats such as PEM, in which only
/// parts of the text matter.
///
/// # Errors
/// [`EncodingError::Utf16`].
pub(crate) fn decode_lossy(bytes: &[u8]) -> Result<String, EncodingError> {
    if is_utf16(bytes) {
        return Err(EncodingError::Utf16);
    }
    Ok(normalized(&String::from_utf8_lossy(bytes)))
}

/// Trims whitespace, and the zero-width characters that web pages and editors leave behind.
pub(crate) fn trim(text: &str) -> &str {
    let is_invisible =
        |c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}');
    text.trim_matches(is_invisible)
}

fn normalized(text: &str) -> String {
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.replace("\n\u{feff}", "\n")
}

/// Detects UTF-16 by its byte order mark, or because every second byte is 0.
fn is_utf16(bytes: &[u8]) -> bool {
    let units = || bytes.as_chunks::<2>().0.iter().take(UTF16_SAMPLE_UNITS);
    let all = |is_latin: fn(&[u8; 2]) -> bool| {
        units().count() == UTF16_SAMPLE_UNITS && units().all(is_latin)
    };
    bytes.starts_with(&[0xFF, 0xFE])
        || bytes.starts_with(&[0xFE, 0xFF])
        || all(|unit| matches!(unit, [1..=0xFF, 0]))
        || all(|unit| matches!(unit, [0, 1..=0xFF]))
}

/// Reads the first line of a file, such as one with a password.
///
/// # Errors
/// As for [`read`].
pub(crate) fn first_line(path: &Path) -> io::Result<String> {
    Ok(read(path)?.lines().next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn byte_order_marks_and_line_endings_are_normalized() {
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
    fn other_encodings_are_reported() {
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
    fn blank_lines_and_comments_are_skipped_but_numbered() {
        let text = "# a\n\n \tb #c \n  # d\ne#f";
        let lines: Vec<(usize, &str)> = lines(text).collect();
        assert_eq!(lines, [(3, "b #c"), (5, "e#f")]);
        assert_eq!(without_comment("b #c"), "b");
        assert_eq!(without_comment("e#f\t# g # h"), "e#f");
        assert_eq!(without_comment(" # g"), "");
    }

    #[test]
    fn invisible_characters_are_trimmed() {
        assert_eq!(trim(" \t\u{a0}\u{200b}a b\u{feff} \n"), "a b");
    }
}
