//! Retained messages and shared subscriptions.

use super::{Rule, broken, correct};

/// Two values on one topic, one cleared on another; a new subscriber.
const RETAINED: &str = r#"
p> CONNECT
p< CONNACK
p> PUBLISH r/a q1 "one" id=1 retain
p< PUBACK id=1
p> PUBLISH r/a q1 "two" id=1 retain
p< PUBACK id=1
p> PUBLISH r/b q1 "gone" id=1 retain
p< PUBACK id=1
p> PUBLISH r/b q1 "" id=1 retain
p< PUBACK id=1
s> CONNECT clean
s< CONNACK
s> SUBSCRIBE r/# q1 id=1
s< SUBACK id=1 q1
s< PUBLISH r/a q1 retain "two" id=1
s> PUBACK id=1
p> PUBLISH r/a q1 "three" id=1 retain
p< PUBACK id=1
s< PUBLISH r/a q1 "three" id=1
s> PUBACK id=1
"#;

#[test]
fn a_new_subscriber_gets_the_last_value() {
    let two = "s< PUBLISH r/a q1 retain \"two\" id=1\n";
    broken(RETAINED, two, &two.replace("two", "one"), Rule::Retained);
    let end = "s< PUBLISH r/a q1 \"three\" id=1\ns> PUBACK id=1\n";
    let stale = "s< PUBLISH r/a q1 retain \"two\" id=2\ns> PUBACK id=2\n";
    broken(RETAINED, end, &format!("{end}{stale}"), Rule::Retained);
    let gone = "s< PUBLISH r/b q1 retain \"gone\" id=2\ns> PUBACK id=2\n";
    broken(RETAINED, end, &format!("{end}{gone}"), Rule::Retained);
    // Overtaken by a newer one it need not come; without one it must.
    let without = RETAINED
        .replacen(two, "", 1)
        .replacen("s> PUBACK id=1\n", "", 1);
    correct(&without);
    let from = "p> PUBLISH r/a q1 \"three\" id=1 retain\np< PUBACK id=1\n";
    let text = RETAINED.replacen(from, "", 1).replacen(end, "", 1);
    broken(&text, &format!("{two}s> PUBACK id=1\n"), "", Rule::Retained);
}

#[test]
fn a_live_value_does_not_follow_a_newer_stored_one() {
    let in_order = r#"
p> CONNECT
p< CONNACK
s> CONNECT clean
s< CONNACK
s> SUBSCRIBE r q0 id=1
p> PUBLISH r q0 "one" retain
p> PUBLISH r q0 "two" retain
s< SUBACK id=1 q0
s< PUBLISH r q0 retain "two"
"#;
    let stored = "s< PUBLISH r q0 retain \"two\"\n";
    let backward = format!("{stored}s< PUBLISH r q0 \"one\"\n");
    broken(in_order, stored, &backward, Rule::Retained);
}

#[test]
fn the_retain_flag_says_stored_and_not_live() {
    broken(
        RETAINED,
        "retain \"two\" id=1\ns> PUBACK",
        "\"two\" id=1\ns> PUBACK",
        Rule::Phantom,
    );
    let live = "s< PUBLISH r/a q1 \"three\"";
    let as_published = RETAINED
        .replacen("SUBSCRIBE r/# q1", "SUBSCRIBE r/# q1 as_published", 1)
        .replacen(live, "s< PUBLISH r/a q1 retain \"three\"", 1);
    correct(&as_published);
    broken(
        &as_published,
        "q1 retain \"three\" id=1\ns>",
        "q1 \"three\" id=1\ns>",
        Rule::Altered,
    );
}

/// A persistent member and a transient one, which is lost before it acknowledges.
const SHARED: &str = r#"
a> CONNECT expiry=100s
a< CONNACK
a> SUBSCRIBE $share/g/t q2 id=1
a< SUBACK id=1 q2
b> CONNECT clean node=2
b< CONNACK
b> SUBSCRIBE $share/g/t q2 id=1
b< SUBACK id=1 q2
p> CONNECT clean node=3
p< CONNACK
p> PUBLISH t q1 "one" id=1
p< PUBACK id=1
p> PUBLISH t q1 "two" id=1
p< PUBACK id=1
a< PUBLISH t q1 "one" id=1
a> PUBACK id=1
b< PUBLISH t q1 "two" id=1
time! wait 60s
b! drop
a< PUBLISH t q1 "two" id=1
a> PUBACK id=1
time! wait 60s
p> PUBLISH t q2 "three" id=1
p< PUBREC id=1
p> PUBREL id=1
p< PUBCOMP id=1
time! wait 60s
c> CONNECT clean
c< CONNACK
c> SUBSCRIBE $share/g/t q2 id=1
c< SUBACK id=1 q2
p> PUBLISH t q2 "four" id=1
p< PUBREC id=1
p> PUBREL id=1
p< PUBCOMP id=1
a< PUBLISH t q2 "three" id=1
a> PUBREC id=1
a< PUBREL id=1
a> PUBCOMP id=1
c< PUBLISH t q2 "four" id=1
c> PUBREC id=1
c< PUBREL id=1
c> PUBCOMP id=1
"#;

#[test]
fn a_shared_message_goes_to_one_member() {
    let one = "a< PUBLISH t q1 \"one\" id=1\na> PUBACK id=1\n";
    broken(SHARED, one, "", Rule::Shared);
    let other = one
        .replace("a<", "b<")
        .replace("a>", "b>")
        .replace("id=1", "id=9");
    broken(SHARED, one, &format!("{one}{other}"), Rule::Shared);
    let four = "c< PUBLISH t q2 \"four\" id=1\nc> PUBREC id=1\nc< PUBREL id=1\nc> PUBCOMP id=1\n";
    let again = four.replace("c<", "a<").replace("c>", "a>");
    broken(SHARED, four, &format!("{four}{again}"), Rule::Shared);
    broken(SHARED, four, "", Rule::Shared);
    // QoS 2 is not sent to another member, whatever became of the first.
    broken(
        SHARED,
        four,
        &format!("c< PUBLISH t q2 \"four\" id=1\nc! drop\n{again}"),
        Rule::Shared,
    );
}

#[test]
fn what_a_transient_member_had_survives_the_death_of_any_node() {
    let two = "a< PUBLISH t q1 \"two\" id=1\na> PUBACK id=1\n";
    let unread = "b< PUBLISH t q1 \"two\" id=1\n";
    let lost = SHARED.replacen(two, "", 1).replacen(unread, "", 1);
    let ending = |lines: &str| lost.replacen("b! drop\n", lines, 1);
    for lost in [
        ending("b! drop\n"),
        ending("node1! kill node=1\ntime! wait 1s\nb! drop\n"),
        ending("node2! kill node=2\ntime! wait 1s\nb! drop\n"),
        ending("b! drop\nnode3! kill node=3\n"),
    ] {
        let found = super::judge(&lost);
        assert!(found.violations.iter().any(|one| one.rule == Rule::Shared));
    }
}

#[test]
fn what_a_lost_member_leaves_may_go_to_one_that_came_later() {
    let later = "a< PUBLISH t q1 \"two\" id=1\na> PUBACK id=1\n";
    let new = "d> CONNECT clean\nd< CONNACK\nd> SUBSCRIBE $share/g/t q2 id=1\nd< SUBACK id=1 q2\n\
               d< PUBLISH t q1 \"two\" id=1\nd> PUBACK id=1\nd> DISCONNECT\nd! disconnected\n";
    correct(&SHARED.replacen(later, new, 1));
}

#[test]
fn who_acknowledged_long_before_the_loss_keeps_the_message() {
    let from = "b< PUBLISH t q1 \"two\" id=1\n";
    let to = "b< PUBLISH t q1 \"two\" id=1\nb> PUBACK id=1\n";
    broken(SHARED, from, to, Rule::Shared);
}

/// A persistent member is offline twice, each time for less than the grace period. Because the member
/// keeps "one" throughout, the group takes both jobs back, and sends them as new messages.
const OFFLINE_TWICE: &str = r#"
a> CONNECT expiry=100s
a< CONNACK
a> SUBSCRIBE $share/g/t q1 id=1
a< SUBACK id=1 q1
p> CONNECT clean
p< CONNACK
p> PUBLISH t q1 "one" id=1
p< PUBACK id=1
a< PUBLISH t q1 "one" id=1
a! drop
time! wait 3s
a> CONNECT expiry=100s
a< CONNACK present
a< PUBLISH t q1 "one" id=1 dup
p> PUBLISH t q1 "two" id=1
p< PUBACK id=1
a< PUBLISH t q1 "two" id=2
a! drop
time! wait 2s
a> CONNECT expiry=100s
a< CONNACK present
a< PUBLISH t q1 "one" id=3
a> PUBACK id=3
a< PUBLISH t q1 "two" id=4
a> PUBACK id=4
"#;
const FIRST_COPY: &str = "a< PUBLISH t q1 \"one\" id=1\n";
const SECOND_COPY: &str = "a< PUBLISH t q1 \"one\" id=1 dup\n";

#[test]
fn the_grace_period_runs_from_the_first_disconnect_with_a_job() {
    broken(OFFLINE_TWICE, "wait 3s", "wait 1s", Rule::Resend);
    // The member did not read the job on the first connection.
    let unread = OFFLINE_TWICE.replacen(FIRST_COPY, "", 1);
    broken(&unread, "wait 3s", "wait 1s", Rule::Resend);
}

#[test]
fn a_job_that_is_certainly_finished_starts_no_grace_period() {
    let only_two = super::without(
        OFFLINE_TWICE,
        &["a< PUBLISH t q1 \"one\" id=3\na> PUBACK id=3\n"],
    );
    // The acknowledgement may have been lost with the second connection.
    let acknowledged = format!("{SECOND_COPY}a> PUBACK id=1\n");
    let uncertain = only_two.replacen(SECOND_COPY, &acknowledged, 1);
    let long_before = format!("{acknowledged}time! wait 20s\n");
    broken(&uncertain, &acknowledged, &long_before, Rule::Resend);
    // The broker did not resend the job, so the acknowledgement has arrived.
    let acknowledged_first = format!("{FIRST_COPY}a> PUBACK id=1\n");
    let resent = uncertain.replacen(FIRST_COPY, &acknowledged_first, 1);
    broken(&resent, &acknowledged, "", Rule::Resend);
}

#[test]
fn a_job_comes_again_only_if_the_group_has_taken_it_back() {
    let new = "a< PUBLISH t q1 \"one\" id=3\n";
    let resent_too = format!("{SECOND_COPY}a> PUBACK id=1\n{new}");
    broken(OFFLINE_TWICE, new, &resent_too, Rule::Repetition);
    let last = "a> PUBACK id=4\n";
    let third_copy = format!("{last}a< PUBLISH t q1 \"two\" id=5\na> PUBACK id=5\n");
    broken(OFFLINE_TWICE, last, &third_copy, Rule::Repetition);
}

/// The only member is offline for longer than the grace period.
const OFFLINE_ONCE: &str = r#"
a> CONNECT expiry=100s
a< CONNACK
a> SUBSCRIBE $share/g/t q1 id=1
a< SUBACK id=1 q1
p> CONNECT clean
p< CONNACK
p> PUBLISH t q1 "one" id=1
p< PUBACK id=1
a< PUBLISH t q1 "one" id=1
a! drop
time! wait 6s
a> CONNECT expiry=100s
a< CONNACK present
"#;
const OTHER_MEMBER: &str = "
b> CONNECT expiry=100s
b< CONNACK
b> SUBSCRIBE $share/g/t q1 id=1
b< SUBACK id=1 q1
";
const NEW_COPY: &str = "a< PUBLISH t q1 \"one\" id=2\na> PUBACK id=2\n";

#[test]
fn the_only_member_keeps_its_job_during_its_first_outage() {
    let shared = format!("{OTHER_MEMBER}{OFFLINE_ONCE}{NEW_COPY}");
    broken(&shared, OTHER_MEMBER, "", Rule::Repetition);
    // A CONNECT without a response may have ended the first outage.
    let attempt = "a> CONNECT expiry=100s\na! drop\n";
    let tried = OFFLINE_ONCE.replacen("time!", &format!("{attempt}time!"), 1) + NEW_COPY;
    broken(&tried, attempt, "", Rule::Repetition);
}

#[test]
fn an_outage_excuses_no_earlier_duplicate() {
    let acknowledged = "a> PUBACK id=1\n";
    let history = format!("{OTHER_MEMBER}{OFFLINE_ONCE}");
    let history = history.replacen(FIRST_COPY, &format!("{FIRST_COPY}{acknowledged}"), 1);
    let twice = format!("{acknowledged}{NEW_COPY}");
    broken(&history, acknowledged, &twice, Rule::Repetition);
    let to_both = "b< PUBLISH t q1 \"one\" id=1\nb> PUBACK id=1\ntime! wait 20s\n";
    broken(&history, acknowledged, to_both, Rule::Shared);
}
