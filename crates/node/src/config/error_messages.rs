//! A snapshot test of configuration errors: invalid files, and the message for each.
//!
//! `UPDATE=1 make test ONLY=error_messages` regenerates `error_messages.snap`.

use std::fmt::Write as _;

use super::tests::problems;

const SNAPSHOT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/src/config/error_messages.snap"
);

/// Configuration files with one error each.
const INVALID_FILES: &[&str] = &[
    // Spelling.
    "[mqtt]\nrecieve_maximum = 10",
    "[mqtt]\nmax_packetsize = \"1MiB\"",
    "[mqt]\nmax_qos = 1",
    "[log]\nbad = 1",
    "[listener]\nbind = \"127.0.0.1:1883\"",
    "[[listeners]]\nbind = \"127.0.0.1:1883\"",
    "[[listener]]\nadress = \"127.0.0.1:1883\"",
    "[cluster]\nshard = 4",
    "[auth]\npasswd_file = \"/etc/holdfast/passwd\"",
    "[admin]\nlisten = \"127.0.0.1:8080\"",
    "[limits]\nqueue_max_mesages = 10",
    "[shutdown]\ngrace_period = \"5s\"",
    "max_qos = 1",
    // Invalid TOML.
    "[mqtt\nmax_qos = 1",
    "[mqtt]\nmax_qos = ",
    "[mqtt]\nmax_qos = 1\nmax_qos = 2",
    // Types and units.
    "[mqtt]\nmax_qos = \"one\"",
    "[mqtt]\nmax_qos = 3",
    "[mqtt]\nmax_packet_size = \"1MB\"",
    "[mqtt]\nmax_packet_size = -1",
    "[mqtt]\nmax_packet_size = \"300MiB\"",
    "[mqtt]\nconnect_timeout = 10",
    "[mqtt]\nconnect_timeout = \"10 seconds\"",
    "[mqtt]\nconnect_timeout = \"0s\"",
    "[mqtt]\nreceive_maximum = 0",
    "[mqtt]\nreceive_maximum = 70000",
    "[mqtt]\nretain_available = \"yes\"",
    "[mqtt]\nsession_expiry_max = \"forever\"",
    "[mqtt]\nmax_topic_levels = 0",
    "[limits]\nmemory_high = \"101%\"",
    "[limits]\nqueue_overflow = \"drop\"",
    "[limits]\ninflight_max = 0",
    "[limits]\nqueue_max_bytes = \"1KiB\"",
    "[limits]\nconnect_rate = -5",
    "[limits]\nbyte_rate = \"1Mbit\"",
    "[storage]\nmin_free_disk = \"10%\"",
    "[storage]\nblock_cache = \"1KiB\"",
    "[storage]\nsnapshot_after = 1",
    "[shutdown]\ndrain_timeout = \"0s\"",
    "[shutdown]\nclose_rate = 0",
    "[sys_topics]\ninterval = \"100ms\"",
    "[log]\nlevel = \"verbose\"",
    "[log]\nformat = \"xml\"",
    "[log]\ntarget = \"/var/log/holdfast.log\"",
    // Nodes.
    "[node]\nid = 0",
    "[node]\nid = 70000",
    "[node]\nid = \"first\"",
    "[node]\ndata_dir = \"\"",
    "[cluster]\npeers = [\"a:7400\"]",
    "[node]\nid = 4\n[cluster]\npeers = [\"1@a:7400\", \"2@b:7400\", \"3@c:7400\"]",
    "[cluster]\npeers = [\"1@a:7400\", \"2@b:7400\", \"3@c:7400\"]",
    "[node]\nid = 1\n[cluster]\npeers = [\"1@a:7400\", \"1@b:7400\", \"3@c:7400\"]",
    "[node]\nid = 1\n[cluster]\npeers = [\"1@a\", \"2@b:7400\", \"3@c:7400\"]",
    "[cluster]\nshards = 0",
    "[cluster]\nelection_timeout = \"500ms\"",
    "[cluster]\nelection_timeout = [\"1000ms\", \"500ms\"]",
    "[cluster]\nheartbeat = \"600ms\"",
    "[cluster]\nheartbeat = \"300ms\"",
    "[cluster]\nlease = \"10s\"",
    "[node]\nid = 1\n[cluster]\nlisten = \"7400\"\npeers = [\"1@a:7400\", \"2@b:7400\", \"3@c:7400\"]",
    "[cluster]\nname = \"\"",
    "[cluster.tls]\ncert = \"/etc/holdfast/tls/node.crt\"",
    // Listeners.
    "[[listener]]\nbind = \"1883\"",
    "[[listener]]\nbind = \"localhost:1883\"",
    "[[listener]]\nkind = \"tcp\"\nbind = \"127.0.0.1:1883\"",
    "[[listener]]\nkind = \"mqtts\"\nbind = \"127.0.0.1:8883\"\ncert = \"/etc/holdfast/tls/tls.crt\"",
    "[[listener]]\nbind = \"127.0.0.1:1883\"\ncert = \"/etc/holdfast/tls/tls.crt\"",
    "[[listener]]\nbind = \"127.0.0.1:1883\"\nproxy_protocol = \"on\"",
    "[[listener]]\nbind = \"127.0.0.1:1883\"\nclient_cert = \"required\"",
    "[[listener]]\nbind = \"127.0.0.1:1883\"\nmax_connections = 0",
    "[[listener]]\nname = \"a\"\nbind = \"127.0.0.1:1883\"\n[[listener]]\nname = \"a\"\nbind = \"127.0.0.1:1884\"",
    "[[listener]]\nname = \"a\"\nbind = \"127.0.0.1:1883\"\n[[listener]]\nname = \"b\"\nbind = \"127.0.0.1:1883\"",
    "[[listener]]\nbind = \"127.0.0.1:8080\"",
    // Access.
    "[auth]\nanonymous = \"no\"",
    "[auth]\njwt = \"key.pem\"",
    "[auth]\njwt = { audience = \"mqtt\" }",
    "[[acl]]\nwho = \"alice\"\nallow = [\"publish\"]\ntopics = [\"a\"]",
    "[[acl]]\nwho = \"all\"\ntopics = [\"a\"]",
    "[[acl]]\nwho = \"all\"\nallow = [\"read\"]\ntopics = [\"a\"]",
    "[[acl]]\nwho = \"all\"\nallow = [\"publish\"]\ntopics = [\"a/#/b\"]",
    "[[acl]]\nwho = \"all\"\nallow = [\"publish\"]",
    // The admin port.
    "[admin]\nbind = \"0.0.0.0:8080\"",
    "[admin]\nmetrics_auth = \"true\"",
    // Other services.
    "[otlp]\nendpoint = \"127.0.0.1:4318\"",
    "[otlp]\nendpoint = \"http://x y\"",
    "[auth.http]\nurl = \"http://\"",
    "[[bridge]]\nname = \"a\"\nurl = \"mqtt://x:99999\"\ntopics = [\"a out 1\"]",
    "[otlp]\nsample = 10",
    "[auth]\nhttp = { url = \"127.0.0.1\" }",
    "[auth]\nfirst_user = \"alice\"",
    // Sinks.
    "[[sink]]\nname = \"a\"\ntopics = [\"#\"]",
    "[[sink]]\nname = \"a\"\nurl = \"postgres://x:pw@x/a?sslpassword=pw\"\ntopics = [\"#\"]",
    "[[sink]]\nname = \"a\"\nurl = \"postgres://x/a\"\ntopics = [\"$share/g/a\"]",
    "[[sink]]\nname = \"a\"\nurl = \"postgres://x/a\"\ntopics = [\"#\"]\ntable = \"a; drop\"",
    "[[sink]]\nname = \"a\"\nurl = \"postgres://x/a\"\ntopics = [\"#\"]\nbatch_max = 5",
    "[[sink]]\nname = \"a\"\nurl = \"http://x\"\ntopics = [\"#\"]\ndead_letter_topic = \"dead\"",
    "[[sink]]\nname = \"a\"\nurl = \"http://x\"\ntopics = [\"#\"]\nheader_files = [\"Authorization Bearer pw\"]",
    // Bridges.
    "[[bridge]]\nname = \"a\"\nurl = \"127.0.0.1\"\ntopics = [\"#\"]",
    "[[bridge]]\nname = \"a\"\nurl = \"mqtt://127.0.0.1\"",
    "[[bridge]]\nname = \"a\"\nurl = \"mqtt://127.0.0.1\"\ntopics = [\"sensors/# up\"]",
    "[[bridge]]\nname = \"a\"\nurl = \"mqtt://127.0.0.1\"\nversion = \"3.1.1\"\nclient_id = \"a\"\ntopics = [\"# both\"]",
];

#[test]
fn a_conflict_lists_the_related_settings() {
    let messages = INVALID_FILES.iter().flat_map(|text| problems(text));
    let related: Vec<String> = messages
        .filter_map(|message| Some(message.split_once("; related settings: ")?.1.to_owned()))
        .collect();
    assert!(
        related.iter().any(|list| list.contains("), cluster.")),
        "{related:?}"
    );
    assert!(
        related.iter().all(|list| !list.contains("{}")),
        "{related:?}"
    );
}

#[test]
fn each_error_names_the_location_the_key_and_the_fix() {
    let mut snapshot = String::from(
        "# Test snapshot: configuration errors\n\n\
         Each case is a configuration file with one error, followed by the message that `holdfast run` and `holdfast config check` print for it.\n\
         The test in `error_messages.rs` compares this file with the current messages.\n\
         Do not edit it: regenerate it with `UPDATE=1 make test ONLY=error_messages`.\n",
    );
    let mut failures = Vec::new();
    for text in INVALID_FILES {
        let errors = problems(text);
        let [line] = errors.as_slice() else {
            failures.push(format!("{text}\n{errors:#?}"));
            continue;
        };
        if !line.starts_with(|first: char| first.is_ascii_digit()) {
            failures.push(format!("{text}\nthe error has no line number: {line}"));
        }
        let line = without_directory(line).replace('<', "&lt;");
        write!(snapshot, "\n```toml\n{text}\n```\n\n> {line}\n").unwrap();
    }
    assert_eq!(failures, [""; 0]);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(SNAPSHOT, &snapshot).unwrap();
    }
    let written = std::fs::read_to_string(SNAPSHOT).unwrap_or_default();
    assert!(
        written == snapshot,
        "{SNAPSHOT} is out of date: UPDATE=1 make test ONLY=error_messages"
    );
}

/// Removes the temporary directory from the file locations in an error.
fn without_directory(line: &str) -> String {
    let word = |word: &str| match word.split_once("holdfast.toml:") {
        Some((_, line)) if word.starts_with('(') => format!("(holdfast.toml:{line}"),
        Some(_) | None => word.to_owned(),
    };
    let words: Vec<String> = line.split(' ').map(word).collect();
    words.join(" ")
}
