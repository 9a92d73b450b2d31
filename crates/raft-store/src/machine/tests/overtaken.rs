//! A `Connect` that is committed after a newer connection of its client.

use super::*;
use crate::model::command::Refusal;

#[test]
fn an_overtaken_connect_is_refused_only_from_version_7() {
    for (version, is_overtaken, is_refused) in
        [(6, true, false), (7, true, true), (7, false, false)]
    {
        let mut shard = Tested::new();
        shard.answer(&Command::RaiseVersion { version });
        let (older, newer) = (shard.connect("c"), shard.connect("c"));
        shard.connect("other");
        shard.machine = shard.reload();
        let (response, _) = shard.connect_answered(|connect| {
            connect.clean_start = true;
            connect.newest_known = Some(if is_overtaken { older } else { newer });
        });
        assert_eq!(
            response == Response::Refused(Refusal::StaleEpoch),
            is_refused
        );
        let session = shard.machine.session_view(&client("c")).unwrap();
        assert_eq!(session.epoch == newer, is_refused);
    }
}
