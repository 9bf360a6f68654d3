//! Transactions that begin with cumulative session tokens.

use aft_sim::{Feature, Flaw, StoreKind};

use super::{assert_flaw_is_caught, assert_happens, on};

#[test]
fn clients_see_the_commits_behind_cumulative_tokens() {
    let kinds = ["sessions: client: shows a cumulative token"];
    for store in [StoreKind::Memory, StoreKind::Anna, StoreKind::Postgres] {
        assert_happens(&on(store, Feature::Sessions), &kinds);
    }
}

#[test]
fn an_attempt_without_the_session_tokens_is_caught() {
    assert_flaw_is_caught(Flaw::DropsTokens, "a session reads its own commits");
}
