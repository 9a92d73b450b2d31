//! Tests of precedence, variables, flags, error locations and printing.

use super::*;

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let file = "[mqtt]\nreceive_maximum = 2\n";
    let environment = [("HOLDFAST_MQTT__RECEIVE_MAXIMUM", "3")];
    let flags = [("mqtt.receive_maximum", "4"), ("mqtt.receive_maximum", "5")];
    let receive_maximum = |loaded: Loaded| loaded.config.mqtt.receive_maximum;
    assert_eq!(receive_maximum(load("", &[], &[]).unwrap()), 100);
    assert_eq!(receive_maximum(load(file, &[], &[]).unwrap()), 2);
    assert_eq!(receive_maximum(load(file, &environment, &[]).unwrap()), 3);
    assert_eq!(
        receive_maximum(load(file, &environment, &flags).unwrap()),
        5
    );
}

#[test]
fn variables_set_list_elements() {
    let environment = [
        ("HOLDFAST_LISTENER__0__BIND", "0.0.0.0:2883"),
        ("HOLDFAST_LISTENER__1__NAME", "second"),
        ("HOLDFAST_LISTENER__1__BIND", "[::1]:2884"),
        ("HOLDFAST_CLUSTER__PEERS", "1@a:1,2@b:1"),
        ("HOLDFAST_NODE__ID", "2"),
        ("HOLDFAST_CLUSTER__ELECTION_TIMEOUT__1", "2s"),
        ("HOLDFAST_URL", "for other commands"),
        ("PATH", "/bin"),
    ];
    let file = "[cluster]\nelection_timeout = [\"400ms\", \"1s\"]\n";
    let config = load(file, &environment, &[]).unwrap().config;
    assert_eq!(config.listeners[0].bind.to_string(), "0.0.0.0:2883");
    assert_eq!(config.listeners[0].name, "tcp");
    assert_eq!(config.listeners[1].name, "second");
    assert_eq!(config.cluster.peers.len(), 2);
    assert_eq!(
        config.cluster.election_timeout,
        (Duration::from_millis(400), Duration::from_secs(2))
    );
}

#[test]
fn the_log_variable_overrides_the_key() {
    let environment = [
        ("HOLDFAST_LOG", "holdfast::raft=debug"),
        ("HOLDFAST_LOG__LEVEL", "warn"),
    ];
    assert_eq!(
        load("", &environment, &[]).unwrap().config.log.level,
        "holdfast::raft=debug"
    );
}

#[test]
fn a_file_variable_holds_the_value_of_a_key_unless_it_is_a_key_itself() {
    let scratch = tempfile::tempdir().unwrap();
    let secret = scratch.path().join("secret");
    std::fs::write(&secret, "from-file\n").unwrap();
    let path = secret.to_str().unwrap();
    let loaded = load("", &[("HOLDFAST_NODE__NAME_FILE", path)], &[]).unwrap();
    assert_eq!(loaded.config.node.name, "from-file");
    let loaded = load("", &[("HOLDFAST_CLUSTER__SECRET_FILE", path)], &[]).unwrap();
    assert_eq!(loaded.config.cluster.secret_file, Some(secret));
    let error = load("", &[("HOLDFAST_NODE__NAME_FILE", "/nowhere/at/all")], &[]).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("cannot read the secret from /nowhere/at/all"),
        "{error}"
    );
}

#[test]
fn an_unknown_key_gets_a_suggestion() {
    assert_rejected(
        "\n[mqtt]\nreceive_maximun = 3\n",
        "3: mqtt.receive_maximun = 3: unknown key",
        "mqtt.receive_maximum?",
    );
    assert_rejected(
        "[mqtt]\ninflight_max = 3\n",
        "2: mqtt.inflight_max",
        "limits.inflight_max?",
    );
    assert_rejected("[clusters]\nname = \"x\"\n", "1: clusters", "cluster");
    assert_rejected(
        "[[listeners]]\nbind = \"1.1.1.1:1\"\n",
        "1: listeners",
        "listener?",
    );
    assert_rejected(
        "[cluster.tls]\ncrt = \"x\"\n",
        "2: cluster.tls.crt",
        "cluster.tls.cert?",
    );
    assert_rejected(
        "[[listener]]\nbnid = \"1.1.1.1:1\"\n",
        "2: listener.0.bnid",
        "listener.0.bind?",
    );
    assert_rejected("zzz = 1\n", "1: zzz = 1: unknown key", "config print");
}

#[test]
fn all_errors_are_reported_together() {
    let lines =
        problems("[mqtt]\nreceive_maximum = 0\nmax_qos = 7\nqos = 1\n[log]\nformat = \"xml\"\n");
    assert_eq!(lines.len(), 4, "{lines:#?}");
}

#[test]
fn invalid_toml_is_reported_with_its_line() {
    assert_rejected("[mqtt]\nreceive_maximum = \n", "2: invalid TOML", "");
    assert_rejected("[mqtt]\na = 1\na = 2\n", "3: invalid TOML", "duplicate");
}

#[test]
fn errors_name_the_variable_or_flag() {
    let error = load("", &[("HOLDFAST_MQTT__RECEIVE_MAXIMUM", "many")], &[])
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with(
            "environment variable HOLDFAST_MQTT__RECEIVE_MAXIMUM: mqtt.receive_maximum = \"many\""
        ),
        "{error}"
    );
    let error = load("", &[("HOLDFAST_LISTENER__1__BIND", "1.1.1.1:1")], &[])
        .unwrap_err()
        .to_string();
    assert!(error.contains("the next is listener.0"), "{error}");
    let error = load("", &[], &[("mqtt.qos", "1")]).unwrap_err().to_string();
    assert!(
        error.starts_with("command line --set mqtt.qos=1: mqtt.qos"),
        "{error}"
    );
    for key in [
        "",
        ".",
        "mqtt",
        "mqtt.receive_maximum.x",
        "listener",
        "listener.x.bind",
        "listener.0",
    ] {
        let error = load(
            "[mqtt]\nreceive_maximum = 7\n[[listener]]\n",
            &[],
            &[(key, "1")],
        )
        .unwrap_err();
        assert_eq!(lines(&error).len(), 1, "{key}: {error}");
    }
}

#[test]
fn the_printed_configuration_round_trips() {
    let environment = [
        ("HOLDFAST_NODE__ID", "2"),
        ("HOLDFAST_NODE__NAME", "true"),
        ("HOLDFAST_AUTH__ANONYMOUS", "true"),
        ("HOLDFAST_CLUSTER__ELECTION_TIMEOUT", "600ms,900ms"),
        ("HOLDFAST_LISTENER__0__BIND", "127.0.0.1:1900"),
        ("HOLDFAST_LISTENER__1__BIND", "127.0.0.1:1901"),
        ("HOLDFAST_MQTT__MAX_PACKET_SIZE", "2048"),
    ];
    let loaded = load(MEMBER, &environment, &[]).unwrap();
    for printed in [Printed::Written, Printed::Effective] {
        let text = print(&loaded.entries, printed);
        let again = load(&text, &[], &[]).unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(again.config, loaded.config, "{text}");
    }
    assert!(!print(&loaded.entries, Printed::Written).contains("[storage]"));
    let single = load("", &[], &[]).unwrap();
    let text = print(&single.entries, Printed::Effective);
    assert_eq!(config(&text), single.config, "{text}");
}
