//! A counter goes back to one share, and no host that returns makes it count twice.

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

/// The number of shares of the key on this host.
fn parts(stage: &Stage, place: HostIndex) -> usize {
    stage.state(place).map_or(0, |state| state.body.shares().list.len())
}

#[track_caller]
fn until_folded(stage: &mut Stage, places: &[HostIndex], value: &str) {
    let is_folded = |it: &Stage, place| parts(it, place) == 1 && it.has(place, value.as_bytes());
    stage.until(&format!("{value} is one share"), |it| places.iter().all(|place| is_folded(it, *place)));
}

fn leave(stage: &mut Stage, place: HostIndex) {
    stage.play(Fault::Leave, &[place]);
    stage.until("the host has left", |it| !it.runs(place));
}

/// Replaces n1 and n2 with hosts that have never seen n0.
fn replace_survivors(stage: &mut Stage) {
    // Gossip lists a dead node for a while.
    stage.run.pass(2 * GOES_ON_MS);
    stage.play(Fault::Start, &[3, 4]);
    stage.until("n0 is no voter", |it| it.has_lease(3) && it.has_lease(4) && !it.view(3).voters.any(|id| id == "n0"));
    leave(stage, 1);
    leave(stage, 2);
}

#[test]
fn handovers_and_degraded_counts_leave_one_share() {
    let mut stage = Stage::of(3);
    stage.count(0, 100);
    leave(&mut stage, 0);
    stage.count(1, 10);
    until_folded(&mut stage, &[1, 2], "110");
    stage.bring_up(&[0]);
    stage.count(0, 1);
    stage.count_degraded(1, 2);
    stage.count_degraded(2, 4);
    until_folded(&mut stage, &[0, 1, 2], "117");
    stage.heal();
}

/// n0's last increment under its lease is in a share that a fold would cover.
#[test]
fn no_counter_is_folded_while_its_former_owner_may_return() {
    let mut stage = Stage::of(3);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.count(0, 1);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.count(1, 10);
    stage.never_for(GOES_ON_MS, "n1 has folded", |it| parts(it, 1) == 1);
    stage.count_degraded(0, 2);
    stage.heal();
    until_folded(&mut stage, &[0, 1, 2], "113");
}

#[test]
fn hosts_that_have_never_seen_an_absent_one_spare_its_counts() {
    let mut stage = Stage::of(3);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.cut(&[0], &[1, 2, 3, 4], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.count_degraded(0, 2);
    stage.count(1, 10);
    replace_survivors(&mut stage);
    stage.never_for(GOES_ON_MS, "a new host has folded", |it| parts(it, 3) == 1);
    stage.heal();
    until_folded(&mut stage, &[0, 3, 4], "112");
}

#[test]
fn snapshots_from_before_and_after_a_fold_count_once() {
    let mut stage = Stage::of(3);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.count_degraded(1, 10);
    stage.run.hosts[1].save(false, &stage.run.world);
    stage.save(&[0]);
    until_folded(&mut stage, &[0, 1, 2], "110");
    stage.count_degraded(2, 1);
    until_folded(&mut stage, &[0, 1, 2], "111");
    stage.save(&[2]);
    stage.play(Fault::KillHost, &[0, 1, 2]);
    stage.bring_up(&[0, 1, 2]);
    stage.until_all_have("111");
    stage.never_for(GOES_ON_MS, "the total has changed", |it| !it.has(0, b"111"));
}

/// Needs the wait of a young node for a voter that it has never seen.
#[test]
fn new_nodes_do_not_fold_while_a_voter_may_return() {
    let mut stage = Stage::of(3);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.play(Fault::KillNode, &[1, 2]);
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.count(0, 1);
    stage.play(Fault::Start, &[1, 2]);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.count(1, 10);
    stage.never_for(GOES_ON_MS, "n1 has folded", |it| parts(it, 1) == 1);
    stage.heal();
    until_folded(&mut stage, &[0, 1, 2], "111");
}

/// Needs the wait that a leaving node passes on.
#[test]
fn new_hosts_do_not_fold_while_a_host_may_have_failed_over() {
    let mut stage = Stage::empty(3);
    stage.run.world.config.failover_after_s = 600;
    stage.bring_up(&[0, 1, 2]);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.cut(&[0], &[1, 2, 3, 4], Traffic::All);
    stage.count(0, 1);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.count(1, 10);
    replace_survivors(&mut stage);
    stage.never_for(GOES_ON_MS, "a new host has folded", |it| parts(it, 3) == 1);
    stage.heal();
    stage.until_all_have("111");
}

/// The last `survivors` hosts are cut off with 110 in one share. The others crash, and resume with 100 from before that fold.
fn resume_before_a_fold(hosts: usize, survivors: usize, owners: &[HostIndex]) -> Stage {
    let all = Vec::from_iter(0..hosts);
    let (crashed, live) = all.split_at(hosts - survivors);
    let mut stage = Stage::empty(hosts);
    stage.run.world.config.replicas = survivors as u32;
    stage.place_key(owners);
    stage.bring_up(&all);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.save(crashed);
    stage.count_degraded(1, 10);
    until_folded(&mut stage, &all, "110");
    stage.cut(crashed, live, Traffic::All);
    stage.play(Fault::KillHost, crashed);
    stage.play(Fault::Start, crashed);
    stage.until("the majority has resumed", |it| it.is_authority(0) && it.has(0, b"100"));
    stage
}

#[test]
fn a_host_that_has_run_on_brings_its_folds_into_a_cluster_that_has_resumed_without_them() {
    for (hosts, survivors, owners) in [(3, 1, [2, 0]), (3, 1, [0, 1]), (5, 2, [4, 0]), (5, 2, [0, 3])] {
        let mut stage = resume_before_a_fold(hosts, survivors, &owners);
        stage.count(0, 1_000);
        (0..hosts).for_each(|place| stage.count_degraded(place, 1));
        stage.run.heal();
        for _ in 0..50 {
            stage.count(0, 10_000);
            stage.run.pass(10);
        }
        stage.until("all hosts serve", Stage::all_serve);
        stage.until_all_have(&(501_110 + hosts).to_string());
    }
}

#[test]
fn an_idle_counter_gets_back_the_total_of_a_host_that_has_run_on() {
    let mut stage = resume_before_a_fold(3, 1, &[0, 1]);
    stage.run.heal();
    stage.until_all_have("110");
}

/// n4 gets its old share back from the snapshots, and n3 then brings the fold that has absorbed it.
#[test]
fn a_second_host_that_has_run_on_does_not_count_its_folded_share_again() {
    let mut stage = Stage::empty(5);
    stage.run.world.config.replicas = 2;
    stage.bring_up(&[0, 1, 2, 3, 4]);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.run.pass(SPREAD_MS);
    stage.count_degraded(4, 10);
    stage.until_all_have("110");
    assert_eq!(parts(&stage, 0), 2);
    (0..3).for_each(|place| stage.run.hosts[place].save(false, &stage.run.world));
    until_folded(&mut stage, &[0, 1, 2, 3, 4], "110");
    stage.count(0, 1);
    stage.until_all_have("111");
    stage.cut(&[0, 1, 2, 3], &[4], Traffic::All);
    stage.cut(&[0, 1, 2], &[3], Traffic::All);
    stage.play(Fault::KillHost, &[0, 1, 2]);
    stage.play(Fault::Start, &[0, 1, 2]);
    stage.until("the majority has resumed", |it| it.is_authority(0));
    assert!(stage.store(4).drop_copy(stage.key()));
    stage.mend(&[0, 1, 2], &[4]);
    stage.until("n4 has the old counter", |it| it.has(4, b"110"));
    stage.run.heal();
    stage.until_all_have("111");
    stage.never_for(GOES_ON_MS, "the total has changed", |it| !it.has(0, b"111"));
}

/// The owner looks for work once a second, and for absent hosts in each round.
#[test]
fn a_jump_of_the_stamps_makes_no_owner_fold_what_an_absent_host_counts() {
    let mut stage = Stage::of(3);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
    stage.count(1, 10);
    stage.count_degraded(0, 2);
    stage.count_degraded(2, 4);
    for _ in 0..1_500 {
        let (segment, clock) = (stage.store(1).segment(), stage.store(1).clock());
        segment.hlc_observe(segment.time(clock).plus_ms(10 * 86_400_000), clock);
        stage.run.step();
    }
    stage.heal();
    stage.until_all_have("116");
}

#[test]
fn a_new_node_spares_the_counts_of_a_client_that_only_its_predecessor_has_seen() {
    let mut stage = Stage::empty(1);
    stage.run.hosts[1].client = true;
    stage.bring_up(&[0, 1]);
    stage.count(0, 100);
    stage.count(1, 10);
    stage.play(Fault::KillNode, &[0]);
    stage.cut(&[0], &[1], Traffic::All);
    stage.count_degraded(1, 2);
    stage.play(Fault::Start, &[0]);
    stage.until("n0 owns the key again", |it| it.is_authority(0));
    stage.run.pass(GOES_ON_MS);
    stage.count_degraded(0, 1);
    stage.run.pass(GOES_ON_MS);
    stage.heal();
    until_folded(&mut stage, &[0], "113");
}

#[test]
fn no_fold_covers_what_a_stopped_host_counts_after_a_restart_behind_a_partition() {
    let mut stage = Stage::of(3);
    stage.count(0, 100);
    stage.until_all_have("100");
    stage.save(&[2]);
    leave(&mut stage, 2);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.play(Fault::Start, &[2]);
    stage.run.pass(SPREAD_MS);
    stage.count_degraded(2, 2);
    stage.run.pass(GOES_ON_MS);
    stage.count_degraded(1, 10);
    until_folded(&mut stage, &[0, 1], "110");
    stage.heal();
    stage.until_all_have("112");
}
