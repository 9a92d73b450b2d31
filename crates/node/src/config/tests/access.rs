//! Tests of `[auth]`, `[admin]` and `[[acl]]`.

use super::*;

#[test]
fn the_first_password_is_never_printed() {
    let loaded = load(
        "",
        &[
            ("HOLDFAST_AUTH__FIRST_USER", "a"),
            ("HOLDFAST_AUTH__FIRST_PASSWORD", "swordfish"),
        ],
        &[],
    );
    let loaded = loaded.unwrap();
    assert_eq!(
        loaded.config.auth.first_user.as_ref().unwrap().password,
        "swordfish"
    );
    assert!(!format!("{loaded:?}").contains("swordfish"));
    let printed = "[auth]\nfirst_user = \"a\"\nfirst_password = \"(not shown)\"\n";
    assert_rejected(printed, "3: auth.first_password = ", "the actual secret");
}

#[test]
fn a_non_loopback_admin_port_requires_tokens() {
    assert_rejected(
        "[admin]\nbind = \"0.0.0.0:8080\"\n",
        "2: admin.bind = \"0.0.0.0:8080\": ",
        "admin.token_file is required",
    );
    assert_rejected(
        "[admin]\nmetrics_auth = true\n",
        "2: admin.metrics_auth = true: ",
        "set admin.token_file",
    );
    let text = "[admin]\nbind = \"0.0.0.0:8080\"\ntoken_file = \"/t\"\nmetrics_auth = true\n";
    let admin = config(text).admin;
    assert_eq!(admin.token_file, Some(PathBuf::from("/t")));
    assert!(admin.metrics_auth);
    assert_eq!(
        config("[admin]\nbind = \"[::1]:8080\"\n").admin.token_file,
        None
    );
}

fn rule(text: &str) -> AclRule {
    config(&format!("[[acl]]\n{text}")).acl.remove(0)
}

#[test]
fn rules_are_read_in_order_also_from_variables() {
    let text = "[[acl]]\nwho = \"user:a-*\"\ndeny = [\"publish\"]\ntopics = [\"x/%u/#\", \"%c\"]\n[[acl]]\nwho = \"all\"\nallow = [\"subscribe\", \"publish\"]\ntopics = [\"#\"]\n";
    let rules = config(text).acl;
    assert_eq!(rules.len(), 2);
    assert_eq!(rules[0].who, Who::User("a-*".to_owned()));
    assert_eq!(rules[0].permission, Permission::Deny);
    assert!(rules[0].actions.publish && !rules[0].actions.subscribe);
    assert_eq!(rules[0].topics.len(), 2);
    assert_eq!(
        (&rules[1].who, rules[1].permission),
        (&Who::All, Permission::Allow)
    );
    assert!(rules[1].actions.publish && rules[1].actions.subscribe);
    let environment = [
        ("HOLDFAST_ACL__0__WHO", "client:x"),
        ("HOLDFAST_ACL__0__ALLOW", "publish,subscribe"),
        ("HOLDFAST_ACL__0__TOPICS", "a/#,b"),
    ];
    let loaded = load("", &environment, &[]).unwrap();
    assert_eq!(loaded.config.acl[0].who, Who::Client("x".to_owned()));
    assert_eq!(loaded.config.acl[0].topics.len(), 2);
    // The printed rules load as the same rules.
    let printed = print(&load(text, &[], &[]).unwrap().entries, Printed::Effective);
    assert_eq!(config(&printed).acl, rules);
    assert_eq!(
        rule("who = \"client:c\"\nallow = [\"publish\"]\ndeny = []\ntopics = [\"a\"]").permission,
        Permission::Allow
    );
}

const RULE: &str = "who = \"all\"\nallow = [\"publish\"]\ntopics = [\"a\"]\n";

#[test]
fn an_incomplete_rule_is_reported() {
    let good = RULE;
    assert_eq!(rule(good).who, Who::All);
    for (text, key, problem) in [
        (
            "allow = [\"publish\"]\ntopics = [\"a\"]\n",
            "1: acl.0.who: ",
            "missing",
        ),
        (
            "who = \"all\"\nallow = [\"publish\"]\n",
            "1: acl.0.topics: ",
            "missing",
        ),
        (
            "who = \"all\"\ntopics = [\"a\"]\n",
            "1: acl.0.allow: ",
            "one of allow",
        ),
        (
            &format!("{good}deny = [\"publish\"]\n"),
            "1: acl.0.allow: ",
            "one of allow",
        ),
        (
            &good.replace("all\"", "everybody\""),
            "2: acl.0.who = ",
            "\"all\"",
        ),
        (
            &good.replace("all\"", "user:\""),
            "2: acl.0.who = ",
            "user:PATTERN",
        ),
    ] {
        assert_rejected(&format!("[[acl]]\n{text}"), key, problem);
    }
}

#[test]
fn an_invalid_value_in_a_rule_is_reported() {
    let good = RULE;
    for (text, key, problem) in [
        (
            &good.replace("\"publish\"", "\"read\""),
            "3: acl.0.allow = ",
            "\"subscribe\"",
        ),
        (
            &good.replace("\"publish\"", "\"\""),
            "3: acl.0.allow = ",
            "\"subscribe\"",
        ),
        (
            &good.replace("\"a\"", "\"a/#/b\""),
            "4: acl.0.topics = ",
            "invalid topic filter",
        ),
        (
            &good.replace("\"a\"", "\"a+\""),
            "4: acl.0.topics = ",
            "invalid topic filter",
        ),
        (
            &good.replace("\"a\"", "\"\""),
            "4: acl.0.topics = ",
            "invalid topic filter",
        ),
        (
            &good.replace("\"a\"", "\"$share/g/a\""),
            "4: acl.0.topics = ",
            "shared",
        ),
        (
            &format!("{good}topic = \"x\"\n"),
            "5: acl.0.topic = ",
            "acl.0.topics",
        ),
    ] {
        assert_rejected(&format!("[[acl]]\n{text}"), key, problem);
    }
}

#[test]
fn a_group_rule_is_accepted_with_jwt_authentication() {
    let text = "[auth]\njwt = { key_file = \"/k\" }\n[[acl]]\nwho = \"group:x\"\nallow = [\"publish\"]\ntopics = [\"a\"]\n";
    let config = config(text);
    assert_eq!(config.acl[0].who, Who::Group("x".to_owned()));
    assert!(config.auth.jwt.is_configured());
}
