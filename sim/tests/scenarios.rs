//! Runs every scenario with fixed seeds, one process per run, and checks that runs are deterministic.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod support;

/// Runs one seed and returns its result line.
fn replay(scenario: &str, seed: u64) -> String {
    let run = support::simulator()
        .args(["replay", &seed.to_string(), "--scenario", scenario])
        .env("RUST_BACKTRACE", "0")
        .output()
        .unwrap();
    let (out, err) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success(), "{out}{err}");
    out.trim().to_owned()
}

fn play(scenario: &str) {
    // The scenario with thirty nodes takes as long as all the others together.
    let seeds = if scenario == "thirty_nodes" { 1 } else { support::seeds() };
    for seed in 1..=seeds {
        replay(scenario, seed);
    }
}

#[test]
fn every_scenario_has_a_test() {
    for story in cairn_sim::scenarios::ALL {
        let call = format!("play(\"{}\")", story.name);
        assert!(include_str!("scenarios.rs").contains(&call), "no test in this file calls {call}");
    }
}

#[test]
fn first_node_serves_only_once_the_cluster_exists() {
    play("founding");
}

#[test]
fn rolling_upgrade_finishes_only_when_no_old_program_remains() {
    play("upgrade");
}

#[test]
fn keys_keep_to_their_rights_while_they_are_revoked_renewed_and_rotated() {
    play("keys");
}

#[test]
fn changed_blocks_leave_the_owner_once_despite_bad_bases_and_broken_chains() {
    play("blocks");
}

#[test]
fn only_changed_pages_travel_and_stacks_survive_power_cuts_and_damage() {
    play("patches");
}

#[test]
fn patches_are_merged_into_their_base_on_a_tight_disk_despite_power_cuts() {
    play("tight_disk");
}

#[test]
fn rapid_patches_pass_a_silent_holder_and_survive_power_cuts() {
    play("series");
}

#[test]
fn any_keeper_of_a_commit_log_delivers_every_confirmed_record() {
    play("commit_log");
}

#[test]
fn large_state_regains_its_copies_while_saves_continue() {
    play("catch_up");
}

#[test]
fn upload_outlasts_newer_versions_and_is_followed_by_a_rest() {
    play("long_uploads");
}

#[test]
fn history_follows_its_owner_through_faults_and_yields_to_another_cluster() {
    play("histories");
}

#[test]
fn version_whose_copies_are_all_corrupt_comes_back_from_its_history() {
    play("recall");
}

#[test]
fn clusters_on_one_faulty_bucket_never_mix_their_histories() {
    play("rivals");
}

#[test]
fn history_survives_an_old_head_a_restored_machine_and_an_uneven_outage() {
    play("operator");
}

#[test]
fn uploads_continue_between_scans_and_the_sweep_is_concurrent() {
    play("many_objects");
}

#[test]
fn node_refuses_the_key_that_has_used_up_its_share_of_replies() {
    play("reply_shares");
}

#[test]
fn loaded_copy_survives_a_clock_jump_on_all_nodes() {
    play("clock_jump");
}

#[test]
fn commit_does_not_count_receipts_that_a_clock_jump_has_expired() {
    play("expired_receipts");
}

#[test]
fn node_that_is_removed_before_it_has_caught_up_stops_on_the_reports_of_a_majority() {
    play("early_removal");
}

#[test]
fn corrupt_file_counts_against_every_copy_that_links_to_it() {
    play("linked_copies");
}

#[test]
fn refused_save_stays_refused_after_its_cause_is_gone() {
    play("refused_save");
}

#[test]
fn full_or_slow_node_delays_saves_no_more_than_a_dead_one() {
    play("sick_node");
}

#[test]
fn save_passes_a_hung_disk_before_its_client_gives_up() {
    play("unnoticed_sick_node");
}

#[test]
fn lost_copies_are_re_replicated_and_surplus_copies_deleted() {
    play("repair");
}

#[test]
fn scrub_finds_a_corrupt_copy_that_is_never_loaded() {
    play("scrub");
}

#[test]
fn version_saved_on_one_node_loads_on_another() {
    play("save_load");
}

#[test]
fn segment_of_a_dead_owner_is_claimed_and_the_old_owner_is_refused() {
    play("claim");
}

#[test]
fn acknowledged_versions_survive_a_power_failure_of_all_nodes() {
    play("power");
}

#[test]
fn save_retried_after_a_leader_crash_creates_one_version() {
    play("leader");
}

#[test]
fn a_corrupt_copy_is_never_served() {
    play("corrupt");
}

#[test]
fn majority_makes_progress_when_the_leader_is_cut_off() {
    play("partition");
}

#[test]
fn a_node_that_is_far_behind_gets_a_snapshot() {
    play("snapshot_catch_up");
}

#[test]
fn a_save_that_lasts_for_hours_is_committed() {
    play("slow_first_save");
}

#[test]
fn storage_only_nodes_hold_copies_but_cannot_load_save_or_claim() {
    play("storage");
}

#[test]
fn saves_continue_while_global_storage_fails_and_are_archived_later() {
    play("global");
}

#[test]
fn version_without_copies_loads_intact_from_global_storage_or_fails() {
    play("load_from_global");
}

#[test]
fn archived_versions_survive_the_loss_of_all_nodes() {
    play("restore_from_global");
}

#[test]
fn locally_acknowledged_versions_are_kept_until_they_are_replicated() {
    play("local_acks");
}

#[test]
fn retried_load_with_claim_does_not_claim_twice() {
    play("retried_claim");
}

#[test]
fn removed_node_cannot_rejoin_with_its_old_data_directory() {
    play("members");
}

#[test]
fn removed_voter_is_marked_only_once_its_vote_is_not_needed() {
    play("remove_voter");
}

#[test]
fn new_cluster_is_restored_from_the_state_of_one_node() {
    play("recovery");
}

#[test]
fn repair_avoids_a_full_disk() {
    play("full");
}

#[test]
fn damaged_copies_of_a_returning_holder_are_repaired() {
    play("damaged_holder");
}

#[test]
fn surplus_removal_never_deletes_an_intact_copy_instead_of_a_corrupt_one() {
    play("surplus");
}

#[test]
fn losing_a_zone_loses_no_version() {
    play("zone");
}

#[test]
fn application_keeps_running_through_agent_failures() {
    play("agents");
}

#[test]
fn agents_wait_for_a_port_leave_a_dead_node_and_give_up_only_a_bad_state() {
    play("decisions");
}

#[test]
fn restored_copied_and_wiped_files_never_replace_the_newest_version() {
    play("hands");
    play("hands_with_a_witness");
}

#[test]
fn restored_machines_and_old_heads_never_replace_the_newest_version_in_a_bucket() {
    play("hands_with_a_bucket");
    play("hands_with_a_bucket_and_standbys");
}

#[test]
fn last_complete_checkpoint_outlasts_torn_versions() {
    play("half_checkpoint");
}

#[test]
fn outage_of_the_quorum_loses_no_write() {
    play("outages");
}

#[test]
fn new_owner_starts_from_a_save_just_before_its_claim() {
    play("late_save");
}

#[test]
fn fsync_that_has_returned_is_in_every_later_state() {
    play("synced");
}

#[test]
fn abandoned_last_copies_count_again_when_their_node_returns() {
    play("abandoned");
}

#[test]
fn fetch_from_a_holder_at_its_limit_of_transfers_can_be_retried() {
    play("busy_holder");
}

#[test]
fn few_large_entries_purge_the_log() {
    play("large_entries");
}

#[test]
fn thirty_nodes_replace_their_voters() {
    play("thirty_nodes");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for scenario in ["save_load", "power", "leader", "partition", "restore_from_global", "agents", "keys"]
        .into_iter()
        .take(2 * support::seeds() as usize)
    {
        let (first, second, other) = (replay(scenario, 7), replay(scenario, 7), replay(scenario, 8));
        assert_eq!(first, second);
        assert_ne!(first, other);
    }
}
