//! Schedules with jobs that fail or are declined, and with workers that hang.

use codec::Qos;
use session::group::{Input, Loss, Policy, Status};

use super::examples::{declared, keyed, plain, publish};
use super::world::{Fate, Spec, World, group};

/// Returns a worker with a window of 100, and this many jobs that have failed three times.
fn with_suspects(count: u32, spec: impl Fn(u32) -> Spec) -> World {
    let mut world = declared(1, 100, 1);
    publish(&mut world, count, spec);
    (0..3).for_each(|_| world.restart(0, 0));
    world
}

/// Acknowledges all jobs of worker 0 at once, and returns their number.
fn acknowledge_batch(world: &mut World) -> usize {
    let count = world.workers[0].in_flight.len();
    (0..count).for_each(|_| world.acknowledge(0, 0));
    world.carry_all();
    count
}

#[test]
fn other_jobs_fill_the_window_beside_a_suspect_one() {
    let mut world = with_suspects(5, plain);
    publish(&mut world, 200, plain);
    assert_eq!(world.workers[0].in_flight.len(), 100);
}

#[test]
fn the_limit_on_suspect_jobs_doubles_with_each_acknowledgement() {
    let mut world = with_suspects(100, plain);
    assert_eq!(
        [(); 4].map(|()| acknowledge_batch(&mut world)),
        [1, 2, 8, 89]
    );
}

#[test]
fn a_suspect_job_that_is_kept_for_long_stops_counting() {
    let mut world = with_suspects(5, plain);
    for (milliseconds, jobs) in [(9_999, 1), (1, 2)] {
        world.pass(milliseconds);
        world.carry_all();
        assert_eq!(world.workers[0].in_flight.len(), jobs);
    }
}

#[test]
fn suspect_jobs_that_fail_together_do_not_die() {
    let mut world = with_suspects(3, plain);
    acknowledge_batch(&mut world);
    assert_eq!(world.workers[0].in_flight.len(), 2);
    world.end(0);
    world.carry_all();
    assert_eq!(world.lender.next_deadline(), None, "neither job rests");
    assert_eq!(world.lender.dead(&group(0)).count(), 0);
}

#[test]
fn a_suspect_job_beside_other_jobs_dies_only_after_twenty_failures() {
    let mut world = declared(1, 2, 1);
    publish(&mut world, 1, plain);
    for failures in 1..=20 {
        world.end(0);
        world.carry_all();
        assert_eq!(
            world.lender.dead(&group(0)).count(),
            usize::from(failures == 20)
        );
        world.pass(1_000);
        world.restart(0, 1);
        world.publish(1, Spec::default());
        world.carry_all();
        world.subscribe(0, 0, Qos::AtLeastOnce, false);
        world.carry_all();
    }
}

#[test]
fn later_jobs_of_a_key_do_not_pass_its_suspect_ones() {
    let mut world = with_suspects(20, |_| keyed(7));
    world.workers[0].received.clear();
    publish(&mut world, 20, |_| keyed(7));
    world.drain();
    assert_eq!(world.workers[0].received, Vec::from_iter(2..=40));
}

#[test]
fn a_dead_letter_stays_however_it_fails() {
    let mut world = with_suspects(1, |_| Spec {
        is_dead_letter: true,
        ..Spec::default()
    });
    for denied in [None, None, Some(1), Some(1)] {
        world.deny(0, denied);
        world.pass(600_000);
        world.restart(0, 0);
        world.bury(0);
    }
    assert_eq!(world.unfinished(), 1);
}

/// Returns a group whose worker 0 declines every second of these jobs, while worker 1 is offline.
fn with_declined(count: u32, window: u16, spec: fn(u32) -> Spec) -> World {
    let mut world = declared(2, window, 0);
    world.checks_rows = false;
    world.set_status(1, Status::Offline);
    world.deny(0, Some(2));
    world.pass(60_000);
    publish(&mut world, count, spec);
    while acknowledge_batch(&mut world) > 0 {}
    world
}

#[test]
fn declined_jobs_wait_for_an_offline_member_at_no_cost_to_the_others() {
    for spec in [plain, keyed] {
        let mut world = with_declined(3_000, 100, spec);
        assert_eq!(
            (world.unfinished(), world.lender.next_deadline()),
            (1_500, None)
        );
        world.set_status(1, Status::Connected);
        world.drain();
        assert_eq!(world.workers[1].received.len(), 1_500);
    }
}

#[test]
fn declined_jobs_wait_for_a_suspended_member() {
    let mut world = declared(2, 100, 0);
    world.subscribe(1, 0, Qos::AtLeastOnce, true);
    world.deny(0, Some(2));
    world.carry_all();
    world.pass(60_000);
    publish(&mut world, 20, plain);
    world.drain();
    assert_eq!(world.unfinished(), 10);
    world.subscribe(1, 0, Qos::AtLeastOnce, false);
    world.drain();
    assert_eq!(world.workers[1].received.len(), 10);
}

#[test]
fn the_declined_jobs_that_others_pass_are_bounded() {
    let world = with_declined(70_000, 200, plain);
    assert!((32_768..33_000).contains(&world.lender.extent(&group(0)).waiting));
}

#[test]
fn declined_jobs_end_with_the_last_member_that_could_take_them() {
    let mut world = with_declined(20, 100, plain);
    world.end(1);
    world.carry_all();
    assert_eq!(
        (world.unfinished(), world.fates[&2]),
        (0, Fate::Dropped(Loss::Declined))
    );
}

#[test]
fn a_member_with_new_rights_gets_the_jobs_that_it_declined() {
    let mut world = with_declined(20, 100, plain);
    world.deny(0, None);
    world.drain();
    assert_eq!(world.workers[0].received.len(), 20);
}

#[test]
fn hung_workers_are_disconnected_only_if_their_groups_survive_that() {
    for (is_kept, hung, has_own_group, wanted) in [
        (false, 3, false, &[][..]),
        (true, 3, false, &[0, 1, 2]),
        (false, 2, false, &[0, 1]),
        (false, 2, true, &[1]),
    ] {
        let mut world = declared(3, 2, 0);
        world.input(Input::SetPolicy(
            group(0),
            Policy {
                is_kept,
                deliveries_max: None,
            },
        ));
        world.subscribe(0, usize::from(has_own_group), Qos::AtLeastOnce, false);
        publish(&mut world, 20, plain);
        world.publish(1, Spec::default());
        (0..hung).for_each(|it| world.set_status(it, Status::Stalled));
        assert_eq!(world.time_out(), wanted);
    }
}

#[test]
fn jobs_that_only_a_disconnected_worker_can_take_wait_an_hour_for_it() {
    let mut world = with_declined(20, 2, plain);
    world.set_status(1, Status::Stalled);
    assert_eq!(world.time_out(), [1]);
    // Later jobs do not wait.
    publish(&mut world, 10, plain);
    world.drain();
    for (milliseconds, jobs) in [(3_599_999, 10), (1, 0)] {
        world.pass(milliseconds);
        world.carry_all();
        assert_eq!(world.unfinished(), jobs);
    }
}

#[test]
fn declined_jobs_keep_their_key_and_their_order() {
    let mut world = declared(3, 5, 0);
    world.deny(0, Some(1));
    for status in [Status::Offline, Status::Connected] {
        world.set_status(1, status);
        world.set_status(2, status);
        publish(&mut world, 50, |_| keyed(7));
    }
    world.drain();
    assert!(
        world
            .workers
            .iter()
            .any(|it| it.received == Vec::from_iter(1..=100))
    );
}

#[test]
fn a_key_waits_only_once_for_suspect_jobs_that_are_never_acknowledged() {
    let mut world = with_suspects(20, |_| keyed(7));
    publish(&mut world, 200, |_| keyed(7));
    world.pass(10_000);
    world.carry_all();
    assert_eq!(world.workers[0].in_flight.len(), 100);
}

#[test]
fn a_job_that_fails_slowly_stops_no_other_job() {
    for (seconds_to_crash, seconds_to_restart) in [(1, 1), (12, 1), (12, 11), (60, 1), (600, 30)] {
        let mut world = declared(1, 100, 5);
        publish(&mut world, 20, plain);
        let mut crashes = 0;
        for _ in 0..2_000 {
            // The worker handles its jobs in order, and job 1 crashes it.
            match world.workers[0]
                .in_flight
                .values()
                .next()
                .map(|it| it.body.id)
            {
                Some(1) => {
                    crashes += 1;
                    for _ in 0..seconds_to_crash {
                        world.pass(1_000);
                        world.carry_all();
                    }
                    world.end(0);
                    world.carry_all();
                    world.pass(seconds_to_restart * 1_000);
                    world.restart(0, 0);
                }
                Some(_) => world.acknowledge(0, 0),
                None => world.pass(1_000),
            }
            world.carry_all();
        }
        let dead = world.lender.dead(&group(0)).count();
        assert_eq!((world.unfinished(), dead), (1, 1), "{seconds_to_crash} s");
        assert!(crashes <= 7, "{crashes} crashes after {seconds_to_crash} s");
    }
}

#[test]
fn no_healthy_job_dies_for_the_poison_in_its_batch() {
    let mut world = declared(1, 10, 4);
    publish(&mut world, 60, plain);
    for _ in 0..300 {
        if world.workers[0]
            .in_flight
            .values()
            .any(|it| it.body.id % 15 == 0)
        {
            world.restart(0, 0);
        } else {
            acknowledge_batch(&mut world);
        }
        world.pass(250);
    }
    let dead = Vec::from_iter(world.lender.dead(&group(0)).map(|(job, ..)| job));
    assert_eq!((dead, world.unfinished()), (vec![15, 30, 45, 60], 4));
}

#[test]
fn other_groups_lend_while_withdrawn_declines_are_removed() {
    let mut world = with_declined(3_000, 100, plain);
    world.subscribe(0, 1, Qos::AtLeastOnce, false);
    world.carry_reports(0, usize::MAX);
    world.publish(1, Spec::default());
    world.lend(10);
    assert_eq!(world.lender.extent(&group(1)).lent, 1);
    assert_eq!(world.lender.extent(&group(0)).lent, 0);
}

#[test]
fn a_member_that_subscribes_again_gets_the_jobs_that_it_declined() {
    let mut world = with_declined(20, 100, plain);
    world.unsubscribe(0, 0);
    world.carry_all();
    world.deny(0, None);
    world.subscribe(0, 0, Qos::AtLeastOnce, false);
    world.drain();
    assert_eq!(world.workers[0].received.len(), 20);
}
