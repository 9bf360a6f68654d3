//! Transactions whose clients carry their reads.

use aft_sim::{Feature, Flaw, StoreKind};

use super::{assert_flaw_is_caught, assert_happens, on};

#[test]
fn reads_travel_between_nodes() {
    let kinds = ["views: client: carries its reads", "views: event: resume"];
    for store in [StoreKind::Memory, StoreKind::Anna, StoreKind::Postgres] {
        assert_happens(&on(store, Feature::Views), &kinds);
    }
}

#[test]
fn an_attempt_without_the_earlier_reads_is_caught() {
    assert_flaw_is_caught(Flaw::DropsPins, "no fractured reads");
}

#[test]
fn an_attempt_without_the_session_tokens_is_caught() {
    assert_flaw_is_caught(Flaw::DropsTokens, "a session reads its own commits");
}
