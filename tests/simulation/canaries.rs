//! Each canary breaks one rule on purpose, and the judge must find it.

use aft_sim::{Flaw, Options, StoreKind};

use super::{
    CANARY_SEEDS, RARE_CANARY_SEEDS, around_first_commits, assert_caught, assert_caught_within, on,
    on_anna,
};

#[test]
fn reading_without_the_lower_bound_is_caught() {
    let options = Options { flaw: Some(Flaw::NoLowerBound), ..Options::default() };
    assert_caught("no fractured reads", &options);
}

#[test]
fn reading_without_the_upper_check_is_caught() {
    let options = Options { flaw: Some(Flaw::NoUpperCheck), ..Options::default() };
    assert_caught("no fractured reads", &options);
}

#[test]
fn a_store_that_forgets_is_caught() {
    let options = Options { flaw: Some(Flaw::Forgetful), ..on_anna() };
    let caught = |seed| !aft_sim::run(seed, &options).violations.is_empty();
    assert!((0..CANARY_SEEDS).any(caught));
}

#[test]
fn newest_versions_that_are_lost_are_caught() {
    let options = Options { flaw: Some(Flaw::Headless), ..on_anna() };
    assert_caught("what a node told of is read there", &options);
}

#[test]
fn values_that_survive_a_loss_and_are_not_read_are_caught() {
    let options = Options { flaw: Some(Flaw::IgnoresSurvivors), ..on_anna() };
    assert_caught("what has survived is read", &options);
}

#[test]
fn a_lost_commit_that_no_living_node_has_heard_of_is_caught() {
    let options = Options { nodes: 2, flaw: Some(Flaw::TrustsWitnesses), ..on_anna() };
    assert_caught_within(RARE_CANARY_SEEDS, "what has survived is read", &options);
}

/// The fault shows only around the first commit of a key, so the runs are short and have many keys.
#[test]
fn overwritten_values_that_read_as_missing_are_caught() {
    let flaw = Some(Flaw::MissesOverwritten);
    let options = Options { nodes: 3, keys: 12, requests: 80, flaw, ..on_anna() };
    assert_caught_within(RARE_CANARY_SEEDS, "no value is only for a key that had none", &options);
}

#[test]
fn an_overwritten_value_without_a_copy_is_caught() {
    let options = Options { flaw: Some(Flaw::LosesCopies), ..around_first_commits() };
    assert_caught_within(RARE_CANARY_SEEDS, "no value is only for a key that had none", &options);
}

#[test]
fn a_get_that_is_aborted_without_a_fault_is_caught() {
    let options = Options { flaw: Some(Flaw::DeletesCopies), ..around_first_commits() };
    assert_caught_within(RARE_CANARY_SEEDS, "a get needs no retry", &options);
}

#[test]
fn commits_that_miss_claims_on_anna_are_caught() {
    let flaw = Some(Flaw::MissesClaims);
    let options = Options { nodes: 3, keys: 2, flaw, ..on(StoreKind::AnnaIsolation) };
    assert_caught("guarded commits", &options);
}

/// Only a node that lags behind a commit reads the plain value of that commit.
#[test]
fn published_values_that_look_foreign_are_caught() {
    let options = Options { nodes: 3, flaw: Some(Flaw::Unmarked), ..on_anna() };
    assert_caught_within(RARE_CANARY_SEEDS, "no fractured reads", &options);
}

#[test]
fn a_store_that_cannot_be_opened_is_caught() {
    let options = Options { flaw: Some(Flaw::Outdated), ..on(StoreKind::S3) };
    assert_caught("a store can be opened", &options);
}

#[test]
fn a_script_that_decides_without_the_versions_is_caught() {
    let options = Options { flaw: Some(Flaw::Unwritten), ..on(StoreKind::Redis) };
    assert_caught_within(RARE_CANARY_SEEDS, "all or nothing", &options);
}

#[test]
fn a_commit_that_is_confirmed_before_the_sync_is_caught() {
    let options = Options { flaw: Some(Flaw::Unsynced), ..on(StoreKind::Embedded) };
    assert_caught("what is live stays", &options);
    // The store itself notices most of the lost commits.
    assert_caught("a store can be opened", &options);
}

#[test]
fn guards_that_the_store_does_not_check_are_caught() {
    assert_caught(
        "guarded commits",
        &Options { flaw: Some(Flaw::Unguarded), ..Options::default() },
    );
}

#[test]
fn a_cycle_of_unguarded_commits_is_caught() {
    assert_flaw_is_caught(Flaw::Unguarded, "serializable");
}

#[test]
fn a_second_read_that_replaces_a_missing_key_is_caught_within_50_seeds() {
    let options = Options { flaw: Some(Flaw::ForgetsMissing), ..Options::default() };
    assert_caught_within(50, "guarded commits", &options);
    assert_caught_within(50, "serializable", &options);
}

#[test]
fn an_update_that_a_parallel_branch_overwrites_is_caught() {
    assert_flaw_is_caught(Flaw::UnguardedBranches, "branches lose no update");
}

#[test]
fn a_default_level_that_allows_write_skew_is_caught() {
    assert_flaw_is_caught(Flaw::WeakDefault, "guarded commits");
}

#[test]
fn a_key_that_is_missing_in_a_listing_is_caught() {
    let options = Options { flaw: Some(Flaw::Cursory), ..Options::default() };
    assert_caught("what a node told of is read there", &options);
}

#[test]
fn deletions_that_are_forgotten_before_older_values_are_caught() {
    let options = Options { flaw: Some(Flaw::Nostalgic), ..Options::default() };
    assert_caught("what a node told of is read there", &options);
}

#[test]
fn an_object_that_is_created_twice_is_caught() {
    for store in [StoreKind::S3, StoreKind::DynamoDb] {
        let flaw = Some(Flaw::Unconditional);
        assert_caught("answers agree", &Options { nodes: 3, dag: true, flaw, ..on(store) });
    }
}

#[test]
fn readers_that_forget_running_database_transactions_are_caught() {
    let flaw = Some(Flaw::Sequential);
    let options = Options { nodes: 3, keys: 20, flaw, ..on(StoreKind::Postgres) };
    assert_caught_within(RARE_CANARY_SEEDS, "commits are seen everywhere", &options);
}

#[test]
fn garbage_that_stays_on_anna_is_caught() {
    let flaw = Some(Flaw::Hoarding);
    let options = Options { nodes: 4, dag: true, flaw, ..on_anna() };
    assert_caught("garbage is collected", &options);
}

#[test]
fn a_transaction_that_forgets_what_it_read_elsewhere_is_caught() {
    assert_flaw_is_caught(Flaw::Amnesic, "repeatable reads");
    assert_flaw_is_caught(Flaw::Amnesic, "no fractured reads");
}

#[test]
fn branches_that_are_merged_unchecked_are_caught() {
    assert_flaw_is_caught(Flaw::Credulous, "no fractured reads");
}

#[test]
fn values_of_which_the_depth_is_not_told_are_caught() {
    assert_flaw_is_caught(Flaw::Shallow, "the deeper write counts");
}

#[test]
fn a_commit_that_is_told_before_it_is_durable_is_caught() {
    assert_flaw_is_caught(Flaw::Boastful, "nothing lost");
    assert_flaw_is_caught(Flaw::Boastful, "no dirty reads");
}

#[test]
fn a_commit_that_is_told_before_it_is_readable_is_caught() {
    assert_flaw_is_caught(Flaw::Tardy, "what a node told of is read there");
}

#[test]
fn tokens_that_are_lost_on_the_way_to_another_node_are_caught() {
    assert_flaw_is_caught(Flaw::Tokenless, "a session reads its own commits");
}

#[test]
fn garbage_that_only_lost_commits_superseded_is_caught() {
    let options = Options { nodes: 2, dag: true, flaw: Some(Flaw::Rash), ..Options::default() };
    assert_caught_within(RARE_CANARY_SEEDS, "what is live stays", &options);
}

#[test]
fn garbage_that_others_may_need_is_caught() {
    assert_haste_is_caught(Flaw::Hasty);
}

#[test]
fn garbage_that_transactions_elsewhere_may_need_is_caught() {
    assert_haste_is_caught(Flaw::Oblivious);
}

#[test]
fn counting_on_a_node_that_died_for_ever_is_caught() {
    assert_flaw_is_caught(Flaw::Haunted, "garbage is collected");
}

#[test]
fn lost_gossip_that_counts_as_heard_is_caught() {
    assert_flaw_is_caught(Flaw::Deaf, "commits are seen everywhere");
}

#[test]
fn a_log_that_was_not_read_is_caught() {
    assert_flaw_is_caught(Flaw::Unread, "commits are seen everywhere");
}

#[test]
fn garbage_that_stays_is_caught() {
    assert_flaw_is_caught(Flaw::Hoarding, "garbage is collected");
}

#[test]
fn a_commit_without_writes_that_is_not_stored_is_caught() {
    assert_flaw_is_caught(Flaw::Hollow, "nothing lost");
}

#[test]
fn a_node_that_begins_something_while_it_drains_is_caught() {
    assert_flaw_is_caught(Flaw::Restless, "a node that drains begins nothing");
}

#[test]
fn a_damaged_entry_of_the_log_that_is_not_told_is_caught() {
    assert_flaw_is_caught(Flaw::Secretive, "commits are seen everywhere");
}

#[test]
fn a_store_that_has_what_was_forged_is_caught() {
    assert_flaw_is_caught(Flaw::Gullible, "what is live stays");
}

#[test]
fn merged_values_that_are_lost_are_caught() {
    assert_flaw_is_caught(Flaw::Lossy, "what was merged stays");
}

#[test]
fn outcomes_that_are_forgotten_too_early_are_caught() {
    assert_flaw_is_caught(Flaw::Brief, "answers agree");
}

#[test]
fn what_a_node_keeps_of_requests_is_caught() {
    assert_flaw_is_caught(Flaw::Mute, "nothing is kept");
}

#[test]
fn retries_that_are_refused_for_ever_are_caught() {
    assert_flaw_is_caught(Flaw::Obstinate, "a retry is not refused for ever");
}

#[test]
fn work_that_grows_faster_than_what_is_asked_is_caught() {
    assert_flaw_is_caught(Flaw::Toilsome, "work per event is bounded");
}

#[test]
fn inexact_guards_are_caught_within_100_seeds() {
    // A failover must fall between a read and its commit. That is rare in a short run with crashes.
    let long = Options { nodes: 2, keys: 3, requests: 1_600, fair: true, ..Options::default() };
    for store in [StoreKind::Memory, StoreKind::Redis, StoreKind::Postgres] {
        let options = Options { store, flaw: Some(Flaw::InexactGuards), ..long.clone() };
        assert_caught_within(100, "guarded commits rest on what survives", &options);
    }
}

#[test]
fn a_node_that_keeps_its_cache_after_a_failover_is_caught() {
    let options = Options { flaw: Some(Flaw::KeepsHistory), ..Options::default() };
    assert_caught("nodes agree after a failover", &options);
}

fn assert_flaw_is_caught(flaw: Flaw, promise: &str) {
    let options = Options { nodes: 4, dag: true, flaw: Some(flaw), ..Options::default() };
    assert_caught(promise, &options);
}

/// The flaw shows only if a running transaction has read a commit and one version of this commit was just superseded.
fn assert_haste_is_caught(flaw: Flaw) {
    let long = Options { clients: 3, keys: 6, requests: 2_500, ..Options::default() };
    let options = Options { nodes: 6, dag: true, fair: true, flaw: Some(flaw), ..long };
    assert_caught("what is needed stays", &options);
}
