//! Files as people save them: what an editor changes without changing the meaning changes nothing
//! here, whatever the file is. `PROPTEST_CASES` makes these tests longer; a failure prints its
//! edits and is kept with its seed.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use rcgen::{CertificateParams, KeyPair};

use crate::access::bans::Bans;
use crate::access::key_file::{self, KeyFile};
use crate::access::passwords::Passwords;
use crate::access::scram_file::ScramUsers;
use crate::admin;
use crate::base::pem;
use crate::config::{Loaded, Sources};

/// From mosquitto_passwd 2.0, of the password `pencil`.
const MALLORY: &str = "mallory:$6$3N299DruGz1WC+UW$KpAGep2e9vD9Wpzz7xfh6VjuWo8bze62pQu2Gu0j8oNwtZzAwCSAUd+YDXV8GphEzNzR5ND8gSVg/5dpF3qemg==";
/// Of the same, with the salt of RFC 7677.
const EVE: &str = "eve:SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

/// What editors, shells and hands do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    ByteOrderMark,
    WindowsLines,
    MacLines,
    NoLastLineEnd,
    Indented,
    BlanksBehind,
    // Only in files that have comments.
    CommentLines,
    CommentsBehind,
    // Only in files that have keywords.
    Capitals,
}

const OF_ANY_FILE: [Edit; 6] = [
    Edit::ByteOrderMark,
    Edit::WindowsLines,
    Edit::MacLines,
    Edit::NoLastLineEnd,
    Edit::Indented,
    Edit::BlanksBehind,
];
const OF_LINES: [Edit; 2] = [Edit::CommentLines, Edit::CommentsBehind];

fn some(edits: Vec<Edit>) -> impl Strategy<Value = Vec<Edit>> {
    let count = edits.len();
    proptest::sample::subsequence(edits, 0..=count)
}

fn of_any_file() -> impl Strategy<Value = Vec<Edit>> {
    some(OF_ANY_FILE.to_vec())
}

fn of_lines() -> impl Strategy<Value = Vec<Edit>> {
    some([OF_ANY_FILE.as_slice(), &OF_LINES].concat())
}

fn of_keywords() -> impl Strategy<Value = Vec<Edit>> {
    some([OF_ANY_FILE.as_slice(), &OF_LINES, &[Edit::Capitals]].concat())
}

fn edited(text: &str, edits: &[Edit]) -> String {
    let has = |edit| edits.contains(&edit);
    let mut lines = Vec::new();
    for line in text.lines() {
        let mut line = line.to_owned();
        if has(Edit::Capitals) {
            let (keyword, rest) = line.split_at(line.find([':', ' ']).unwrap());
            line = keyword.to_uppercase() + rest;
        }
        if has(Edit::CommentsBehind) {
            line += "\t# since May";
        }
        if has(Edit::BlanksBehind) {
            line += " \t";
        }
        if has(Edit::Indented) {
            line.insert_str(0, "\t ");
        }
        if has(Edit::CommentLines) {
            lines.extend(["  # added".to_owned(), String::new()]);
        }
        lines.push(line);
    }
    let mut text = lines.join("\n");
    if !has(Edit::NoLastLineEnd) {
        text.push('\n');
    }
    if has(Edit::MacLines) {
        text = text.replace('\n', "\r");
    } else if has(Edit::WindowsLines) {
        text = text.replace('\n', "\r\n");
    }
    if has(Edit::ByteOrderMark) {
        text.insert(0, '\u{feff}');
    }
    text
}

fn file(folder: &Path, text: &str) -> PathBuf {
    let path = folder.join("file");
    std::fs::write(&path, text).unwrap();
    path
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn passwords_fit_however_their_file_was_saved(edits in of_lines()) {
        let (_, hash) = MALLORY.split_once(':').unwrap();
        let folder = tempfile::tempdir().unwrap();
        let text = format!("alice:{hash}\nbob:{hash}\n");
        let read = |text: &str| Passwords::read(&file(folder.path(), text)).unwrap();
        let (plain, passwords) = (read(&text), read(&edited(&text, &edits)));
        for user in ["alice", "bob"] {
            prop_assert!(passwords.fits(user, b"pencil").is_some());
            // A reload after an edit that says nothing closes no connection.
            prop_assert_eq!(passwords.fingerprint(user), plain.fingerprint(user));
        }
    }

    #[test]
    fn scram_users_are_the_same_however_their_file_was_saved(edits in of_lines()) {
        let (_, keys) = EVE.split_once(':').unwrap();
        let folder = tempfile::tempdir().unwrap();
        let text = format!("alice:{keys}\nbob:{keys}\n");
        let users = ScramUsers::read(&file(folder.path(), &edited(&text, &edits))).unwrap();
        for user in ["alice", "bob"] {
            prop_assert_eq!(users.get(user).unwrap().to_string(), keys);
        }
    }

    #[test]
    fn who_is_banned_stays_banned_however_the_file_was_saved(edits in of_keywords()) {
        let folder = tempfile::tempdir().unwrap();
        let text = "client:meter-17\nuser:mallory\nnet:203.0.113.0/24\n";
        let bans = Bans::read(&file(folder.path(), &edited(text, &edits))).unwrap();
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        prop_assert_eq!(bans.len(), 3);
        prop_assert!(bans.has_client("meter-17", address("192.0.2.1")));
        prop_assert!(bans.has_user("mallory"));
        prop_assert!(bans.has_client("x", address("203.0.113.9")));
    }

    /// A slip of the keyboard is refused with its line, or makes a line that says something else.
    #[test]
    fn no_line_is_passed_by_in_silence(at in 0..200_usize, typed in "[ -~]?") {
        type Read = fn(&Path) -> Result<usize, String>;
        const FILES: [(&str, Read); 4] = [
            ("client:meter-17", |path| Bans::read(path).map(|read| read.len()).map_err(|e| e.to_string())),
            ("net:203.0.113.0/24", |path| Bans::read(path).map(|read| read.len()).map_err(|e| e.to_string())),
            (MALLORY, |path| Passwords::read(path).map(|read| read.len()).map_err(|e| e.to_string())),
            (EVE, |path| ScramUsers::read(path).map(|read| read.len()).map_err(|e| e.to_string())),
        ];
        let folder = tempfile::tempdir().unwrap();
        for (line, read) in FILES {
            let at = at % line.len();
            let (before, behind) = (line.chars().take(at), line.chars().skip(at + 1));
            let line: String = before.chain(typed.chars()).chain(behind).collect();
            if line.starts_with('#') {
                continue;
            }
            match read(&file(folder.path(), &line)) {
                Ok(count) => prop_assert_eq!(count, 1, "{}", line),
                Err(problem) => prop_assert!(problem.contains("file:1: "), "{}: {}", line, problem),
            }
        }
    }

    #[test]
    fn admin_tokens_are_the_same_however_their_file_was_saved(edits in of_keywords()) {
        let folder = tempfile::tempdir().unwrap();
        let text = "admin 0123456789abcdef\nviewer fedcba9876543210 grafana\n";
        let tokens = admin::Tokens::read(&file(folder.path(), &edited(text, &edits))).unwrap();
        prop_assert!(tokens.caller("0123456789abcdef").is_some());
        prop_assert_eq!(&tokens.caller("fedcba9876543210").unwrap().name, "grafana");
    }

    #[test]
    fn keys_and_certificates_are_the_same_however_their_file_was_saved(edits in of_any_file()) {
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::default().self_signed(&key).unwrap();
        let save = |text: &str| edited(text, &edits).into_bytes();
        let public = key.public_key_pem();
        prop_assert_eq!(key_file::read(&save(&public)), key_file::read(public.as_bytes()));
        let secret = "a secret of at least thirty-two bytes";
        let Ok(KeyFile::Secret(readings)) = key_file::read(&save(secret)) else { panic!() };
        prop_assert!(readings.contains(&secret.into()));
        let read = pem::certificates(&save(&certificate.pem())).unwrap();
        prop_assert_eq!(&read, &[certificate.der().clone()]);
        let read = pem::private_key(&save(&key.serialize_pem())).unwrap();
        prop_assert_eq!(read.secret_der(), key.serialized_der());
    }

    #[test]
    fn the_configuration_is_the_same_however_its_file_was_saved(edits in of_lines()) {
        let folder = tempfile::tempdir().unwrap();
        let load = |text: &str| {
            let file = Some(file(folder.path(), text));
            Loaded::load(&Sources { file, ..Sources::default() }).unwrap().config
        };
        let text = "[mqtt]\nmax_qos = 1\n[[acl]]\nwho = \"all\"\nallow = [\"publish\"]\ntopics = [\"a\"]\n";
        prop_assert_eq!(load(&edited(text, &edits)), load(text));
    }
}

/// PowerShell's `>` writes it.
#[test]
fn utf_16_is_named_in_each_file() {
    let folder = tempfile::tempdir().unwrap();
    let text = "\u{feff}[mqtt]\r\nmax_qos = 1\r\n";
    let path = folder.path().join("file");
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&path, &bytes).unwrap();
    let configuration = Sources {
        file: Some(path.clone()),
        ..Sources::default()
    };
    for problem in [
        Passwords::read(&path).unwrap_err().to_string(),
        ScramUsers::read(&path).unwrap_err().to_string(),
        Bans::read(&path).unwrap_err().to_string(),
        admin::Tokens::read(&path).unwrap_err().to_string(),
        Loaded::load(&configuration).unwrap_err().to_string(),
        key_file::read(&bytes).unwrap_err(),
        pem::certificates(&bytes).unwrap_err().to_string(),
        pem::private_key(&bytes).unwrap_err().to_string(),
    ] {
        assert!(problem.contains("UTF-16: save it as UTF-8"), "{problem}");
    }
}
