//! Schedules over several nodes. Each test runs one schedule by hand and checks its result.
//!
//! In the tests' comments, A, B, C and D are the nodes 0 to 3. `T{k,l}` is a transaction that wrote the keys k and l.
//!
//! These schedules broke earlier drafts of the protocol. Each has a test here, or the reason why there is none:
//!
//! | | fault | test |
//! | --- | --- | --- |
//! | H1 | one transaction id is tried on two nodes, and both attempts commit | `ids::an_id_that_is_tried_on_two_nodes_takes_effect_once` |
//! | H2 | a retry continues with the writes of the earlier attempt | `ids::a_retry_begins_with_an_empty_buffer` |
//! | H3 | a node reports ABORTED while the commit record is on its way | `ids::aborted_is_never_reported_for_a_commit` |
//! | H4 | the outcome is deleted, and the id runs again | `garbage::a_collected_commit_is_still_known_to_have_committed`, `garbage::a_forgotten_outcome_is_reported_as_unknown` |
//! | H5 | the values of a slow commit are deleted as orphans | not here, because values and record are written in one step. Other stores store ABORTED as the outcome before they delete: `commits_and_settlements_that_race_agree` in `crates/storage/src/conformance.rs` |
//! | H6 | a session waits for ever for a commit that was overwritten | `sessions::a_token_holds_when_the_commit_was_overwritten_by_a_node_that_is_cut_off` |
//! | H7 | the only version of a key that a node knows is deleted | `stale::the_only_version_that_a_node_knows_is_not_deleted` |
//! | H8 | a version that a transaction needs on its next node is deleted | `garbage::versions_stay_while_a_migrated_transaction_may_need_them`, `stale::older_versions_stay_for_a_transaction_that_read_on_a_stale_node` |
//! | H9 | a migration loses the information that a key was missing | `branches::missing_keys_migrate_with_the_transaction` |
//! | H10 | an existing key reads as missing | `stale::a_key_whose_older_version_did_not_arrive_is_not_missing` |
//! | H11 | polling for two keys never ends | `branches::polling_for_two_keys_ends` |
//! | H12 | an evicted key is found again in an older version | `garbage::forgotten_keys_are_found_again_everywhere` |
//! | H13 | a late announcement of an old version hides a newer one that was evicted | `stale::late_word_of_an_old_version_does_not_hide_a_newer_one_that_was_forgotten` |
//! | H14 | two nodes have written the same key | `branches::of_two_equally_deep_writes_the_greater_node_name_wins`, `branches::of_two_branches_that_write_one_key_the_deeper_wins` |
//! | H15 | a write arrives on a node after the transaction has left it | `branches::a_write_after_the_migration_is_not_lost_silently`, `branches::a_reader_sees_no_write_of_a_branch_that_it_has_not_merged` |
//! | H16 | only a part of the transaction is committed | `branches::a_commit_on_an_earlier_node_includes_all_writes`, `branches::a_commit_merges_the_named_branches`, `branches::a_named_node_contributes_later_merges` |
//! | H17 | a lost write reads as an older value | `failures::the_upstream_dies_between_the_continue_and_the_read`, `failures::a_node_that_lost_its_part_does_not_commit_the_rest`, `failures::a_node_does_not_go_on_with_what_is_older_than_itself`, `failures::a_node_does_not_go_on_with_what_it_may_have_forgotten` |
//! | H18 | one clock that is far ahead moves the timestamps of all nodes | `a_commit_ahead_of_time_is_readable_and_moves_no_clock` in `tests/nodes/clocks.rs` |
//! | H19 | two commits with equal timestamps have different orders on two nodes | `sessions::commits_with_equal_timestamps_have_one_order_on_all_nodes`, `sessions::plain_values_follow_the_order_of_equal_timestamps` |
//! | H20 | on Anna: orphans, incomplete commits, and late writes of dead processes | not here, because a commit is one step: `the_next_incarnation_takes_over_what_a_crash_left` and `a_commit_that_is_in_no_log_gets_into_one_before_anybody_is_told` in `crates/stores/anna/src/tests.rs`, and the simulated Anna |
//! | H21 | a version is deleted, and the newer one cannot be found yet | `stale::a_node_whose_known_version_was_deleted_finds_the_latest` |
//! | H22 | a plain value changes between two reads | `branches::a_plain_value_is_read_again_unchanged_or_refused` |
//! | H23 | an abort or a limit comes after another node has decided the outcome | `ids::an_abort_after_the_record_was_sent_gets_the_outcome`, `ids::an_abort_after_the_values_were_sent_agrees_with_the_commit` |
//! | H24 | two transfers read one balance, and one of them is lost | `guarded::of_two_transactions_that_read_and_write_one_key_the_second_is_refused`. Read-atomic transactions may lose updates |
//! | H25 | a commit lands so late that its missing key passes for deleted | `forgotten_keys::a_late_commit_is_not_read_beside_its_missing_key`, `forgotten_keys::a_late_commit_is_whole_on_a_node_that_has_not_heard_of_it` |
//! | H26 | the store loses a deletion, and a node forgets the key that is back | `failovers::a_lost_deletion_is_not_forgotten_together_with_its_key` |

mod harness;
mod held;

mod attempts;
mod branches;
mod chains;
mod deadlines;
mod deleted_keys;
mod evicted;
mod failovers;
mod failures;
mod fetches;
mod forgotten;
mod forgotten_keys;
mod garbage;
mod guarded;
mod hand_overs;
mod horizon;
mod ids;
mod initial_values;
mod lifetimes;
mod limits;
mod listing;
mod parallel_updates;
mod precedence;
mod pushes;
mod rereads;
mod rules;
mod sessions;
mod stale;
mod told;
mod trust;
