//! Sets on a store without plain keys.

use aft_api::v1::{self, Isolation, TransactRequest, step::Step};
use aft_storage::direct::{DirectWrite, Role};
use aft_storage::{LatticeType, sets};
use bytes::Bytes;

use crate::additions::reason;
use crate::driver::{Driver, alone, begin, commit, put};

fn merge(members: &[&'static str]) -> v1::Merge {
    let members = members.iter().copied().map(Bytes::from).collect();
    v1::Merge { key: "set".into(), members, ..v1::Merge::default() }
}

fn update(members: &[&'static str]) -> Step {
    Step::Merge(v1::Merge { is_update: true, ..merge(members) })
}

fn get_set() -> Step {
    Step::Get(v1::Get { keys: vec!["set".into()], sets: true, ..v1::Get::default() })
}

fn add(driver: &mut Driver, step: v1::Merge) {
    assert_eq!(driver.ask(8, alone(Step::Merge(step))).error, None);
}

fn members(driver: &mut Driver) -> Vec<Bytes> {
    let entry = driver.ask(9, alone(get_set())).results.remove(0).entries.remove(0);
    sets::members_in(entry.value.unwrap_or_default()).unwrap_or_default().into_iter().collect()
}

#[test]
fn an_update_conflicts_with_another_update_and_names_its_set() {
    let mut driver = Driver::new();
    let [first, second] =
        [1, 2].map(|one| driver.ask(one, begin(Isolation::ReadAtomic, get_set())));
    assert_eq!(driver.ask(1, commit(&first, update(&["a"]))).error, None);
    let failure = driver.ask(2, commit(&second, update(&["b"]))).error.unwrap();
    assert_eq!((&*failure.code, &*failure.key), ("CONFLICT", "set"));
    assert_eq!(members(&mut driver), ["a"]);
}

#[test]
fn a_transaction_sees_a_blind_merge_at_once_and_does_not_conflict_with_it() {
    let mut driver = Driver::new();
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, get_set()));
    add(&mut driver, merge(&["b"]));
    let again =
        driver.ask(1, TransactRequest { attempt: begun.attempt.clone(), ..alone(get_set()) });
    assert_eq!(again.results[0].entries[0].lattice, LatticeType::Set as u32);
    assert_eq!(driver.ask(1, commit(&begun, update(&["a"]))).error, None);
    assert_eq!(members(&mut driver), ["a", "b"]);
}

#[test]
fn a_claim_on_a_present_member_commits_nothing() {
    let mut driver = Driver::new();
    add(&mut driver, merge(&["a"]));
    let claim = Step::Merge(v1::Merge { claims: vec!["a".into()], ..merge(&["b"]) });
    assert_eq!(reason(&driver.ask(1, alone(claim))), "member_exists");
    assert_eq!(members(&mut driver), ["a"]);
}

#[test]
fn a_deletion_empties_a_set_for_new_members() {
    let mut driver = Driver::new();
    add(&mut driver, merge(&["old"]));
    let changes = vec![v1::Change { key: "set".into(), deletes: true, ..v1::Change::default() }];
    assert_eq!(driver.ask(1, alone(Step::Put(v1::Put { changes }))).error, None);
    add(&mut driver, merge(&["new"]));
    assert_eq!(members(&mut driver), ["new"]);
}

#[test]
fn a_merge_into_another_kind_of_value_is_refused() {
    let mut driver = Driver::new();
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, put(["set"])));
    assert_eq!(reason(&driver.ask(1, commit(&begun, Step::Merge(merge(&["a"]))))), "other_kind");
    add(&mut driver, v1::Merge { is_ordered: true, ..merge(&["a"]) });
    assert_eq!(reason(&driver.ask(1, alone(Step::Merge(merge(&["b"]))))), "other_kind");
}

#[test]
fn a_merge_needs_the_request_that_commits() {
    let request = begin(Isolation::ReadAtomic, Step::Merge(merge(&["a"])));
    assert_eq!(reason(&Driver::new().ask(1, request)), "step");
}

#[test]
fn a_merge_restores_the_ordered_set_of_a_backup() {
    let payload = sets::payload_of(["a", "b"].map(Bytes::from));
    let lattice = LatticeType::OrderedSet;
    let write = DirectWrite { key: "set".into(), role: Role::Set, lattice, payload };
    let mut driver = Driver::new();
    let members = sets::members_in(write.payload.clone()).unwrap().into_iter().collect();
    add(&mut driver, v1::Merge { members, is_ordered: true, ..merge(&[]) });
    let entry = driver.ask(9, alone(get_set())).results.remove(0).entries.remove(0);
    assert_eq!((entry.lattice, entry.value), (lattice as u32, Some(write.payload)));
}
