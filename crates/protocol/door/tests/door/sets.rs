//! Sets on a store without plain keys.

use aft_api::reserved::SETS;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Isolation, TransactRequest, TransactResponse, step::Step};
use aft_storage::direct::{DirectWrite, Role};
use aft_storage::{LatticeType, sets};
use bytes::Bytes;

use crate::additions::reason;
use crate::chains::{first, last, resuming, sealing, token_of};
use crate::driver::{Driver, alone, begin, commit, get, put};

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

fn adding(members: &[&'static str]) -> Step {
    Step::Merge(merge(members))
}

/// A merge of many members of 20 bytes.
fn numbered(numbers: std::ops::Range<usize>) -> v1::Merge {
    let members = numbers.map(|number| format!("{number:020}").into()).collect();
    v1::Merge { members, ..merge(&[]) }
}

fn deletion() -> Step {
    let changes = vec![v1::Change { key: "set".into(), deletes: true, ..v1::Change::default() }];
    Step::Put(v1::Put { changes })
}

fn with_steps(steps: impl IntoIterator<Item = Step>, request: TransactRequest) -> TransactRequest {
    let steps = steps.into_iter().map(|step| v1::Step { step: Some(step) }).collect();
    TransactRequest { steps, ..request }
}

fn within(begun: &TransactResponse, step: Step) -> TransactRequest {
    TransactRequest { attempt: begun.attempt.clone(), ..alone(step) }
}

/// The members that the last step has read.
fn shown(response: &TransactResponse) -> Vec<Bytes> {
    assert_eq!(response.error, None);
    let value = response.results.last().expect("a step").entries[0].value.clone();
    sets::members_in(value.unwrap_or_default()).expect("a set").into_iter().collect()
}

fn members(driver: &mut Driver) -> Vec<Bytes> {
    shown(&driver.ask(9, alone(get_set())))
}

/// The values of all heads and segments.
fn stored(driver: &mut Driver) -> Vec<Bytes> {
    let scan = Step::Scan(v1::Scan { prefix: SETS.into(), values: true, ..v1::Scan::default() });
    let mut response = driver.ask(9, TransactRequest { reserved: true, ..alone(scan) });
    response.results.remove(0).entries.into_iter().filter_map(|entry| entry.value).collect()
}

/// Asserts that the store has the segments that the head names, and no others.
fn assert_tidy(driver: &mut Driver) {
    let values = stored(driver);
    let head = sets::SetRecord::parse(values[0].clone()).expect("a head");
    assert_eq!(values.len(), 1 + head.segments.len());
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
    assert_eq!(driver.ask(1, alone(deletion())).error, None);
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

#[test]
fn a_get_shows_no_member_of_a_commit_whose_other_key_was_read_before() {
    let mut driver = Driver::new();
    let pay = |order| with_steps([adding(&[order]), put(["revenue"])], TransactRequest::default());
    assert_eq!(driver.ask(2, pay("first")).error, None);
    let audit = driver.ask(1, begin(Isolation::ReadAtomic, get(["revenue"])));
    assert_eq!(driver.ask(2, pay("second")).error, None);
    assert_eq!(shown(&driver.ask(1, within(&audit, get_set()))), ["first"]);
}

/// Lets a transaction get the revenue before these commits and the set after them. Returns the reason why it cannot commit.
fn audit_around(commits: Vec<Vec<Step>>) -> Option<String> {
    let mut driver = Driver::new();
    let whole = |steps| with_steps(steps, TransactRequest::default());
    assert_eq!(driver.ask(2, whole(vec![adding(&["first"]), put(["revenue"])])).error, None);
    let audit = driver.ask(1, begin(Isolation::ReadAtomic, get(["revenue"])));
    for steps in commits {
        assert_eq!(driver.ask(2, whole(steps)).error, None);
    }
    driver.ask(1, commit(&audit, get_set())).error.map(|failure| failure.reason)
}

#[test]
fn no_reader_commits_with_half_of_an_earlier_adder() {
    let pay = vec![adding(&["second"]), put(["revenue"])];
    assert_eq!(audit_around(vec![pay, vec![adding(&["free"])]]).as_deref(), Some("conflict"));
}

#[test]
fn a_reader_of_a_set_has_no_conflict_with_a_writer_that_adds_nothing() {
    assert_eq!(audit_around(vec![vec![put(["revenue"])], vec![adding(&["free"])]]), None);
}

#[test]
fn a_reader_of_a_set_has_no_conflict_with_an_adder_that_it_does_not_see() {
    let pay = vec![adding(&["second"]), put(["revenue"])];
    assert_eq!(audit_around(vec![vec![adding(&["free"])], pay]), None);
}

#[test]
fn a_get_is_repeatable_after_its_segments_were_merged() {
    let mut driver = Driver::new();
    add(&mut driver, numbered(0..300));
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, get_set()));
    add(&mut driver, numbered(300..600));
    assert_eq!(stored(&mut driver).len(), 2);
    assert_eq!(shown(&driver.ask(1, within(&begun, get_set()))), numbered(0..300).members);
}

#[test]
fn an_addition_conflicts_with_a_writer_that_has_read_the_set() {
    for (level, step, expected) in [
        (Isolation::Serializable, put(["report"]), "conflict"),
        (Isolation::UpdateAtomic, put(["report"]), ""),
        (Isolation::UpdateAtomic, adding(&["own"]), "conflict"),
        (Isolation::UpdateAtomic, deletion(), "conflict"),
    ] {
        let mut driver = Driver::new();
        let begun = driver.ask(1, begin(level, get_set()));
        add(&mut driver, merge(&["other"]));
        assert_eq!(reason(&driver.ask(1, commit(&begun, step))), expected, "{level:?}");
    }
}

#[test]
fn members_are_seen_only_by_their_transaction_and_vanish_with_its_abort() {
    let mut driver = Driver::new();
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, adding(&["a"])));
    let request = with_steps([adding(&["b"]), get_set()], within(&begun, get_set()));
    assert_eq!(shown(&driver.ask(1, request)), ["a", "b"]);
    assert!(members(&mut driver).is_empty());
    let abort = TransactRequest { end: Some(End::Abort(v1::Mark {})), ..within(&begun, get_set()) };
    assert_eq!(driver.ask(1, abort).error, None);
    assert!(members(&mut driver).is_empty());
}

#[test]
fn a_join_unites_the_members_of_its_branches() {
    let mut driver = Driver::new();
    let root = token_of(driver.ask(1, first("job", "root", adding(&["root"]))));
    // These members do not fit into a token.
    let steps = [("left", Step::Merge(numbered(0..5_000))), ("right", adding(&["right"]))];
    let ends = steps
        .map(|(name, step)| token_of(driver.ask(1, sealing(name, resuming(&root, step)))))
        .concat();
    assert!(members(&mut driver).is_empty());
    assert_eq!(shown(&driver.ask(1, with_steps([get_set()], last(&ends)))).len(), 5_002);
    assert_eq!(members(&mut driver).len(), 5_002);
}

#[test]
fn branches_overlap_only_if_both_have_read_the_set() {
    for (readers, expected) in [(1, ""), (2, "parallel_writes")] {
        let mut driver = Driver::new();
        add(&mut driver, merge(&["old"]));
        let root = token_of(driver.ask(1, first("job", "root", get(["other"]))));
        let mut ends = Vec::new();
        for (number, name) in ["left", "right"].into_iter().enumerate() {
            let steps = (number < readers).then(get_set).into_iter().chain([adding(&[name])]);
            ends.extend(token_of(
                driver.ask(1, sealing(name, with_steps(steps, resuming(&root, get_set())))),
            ));
        }
        assert_eq!(reason(&driver.ask(1, last(&ends))), expected);
    }
}

#[test]
fn a_later_function_can_delete_a_set_and_start_a_new_one() {
    let mut driver = Driver::new();
    add(&mut driver, numbered(0..1_000));
    let root = token_of(driver.ask(1, first("job", "root", adding(&["dropped"]))));
    let steps = [deletion(), adding(&["new"]), get_set()];
    let restarted =
        driver.ask(1, sealing("restart", with_steps(steps, resuming(&root, get_set()))));
    assert_eq!(shown(&restarted), ["new"]);
    assert_eq!(driver.ask(1, last(&token_of(restarted))).error, None);
    assert_eq!(members(&mut driver), ["new"]);
    assert_tidy(&mut driver);
}

#[test]
fn a_put_or_a_deletion_removes_the_head_and_all_segments() {
    for step in [put(["set"]), deletion()] {
        let whole = with_steps([adding(&["own"]), step.clone()], TransactRequest::default());
        for request in [alone(step), whole] {
            let mut driver = Driver::new();
            add(&mut driver, numbered(0..1_000));
            assert_eq!(driver.ask(1, request).error, None);
            assert!(stored(&mut driver).is_empty());
        }
    }
}

#[test]
fn additions_to_a_large_set_do_not_copy_it() {
    let mut driver = Driver::new();
    add(&mut driver, numbered(0..100_000));
    let before = driver.committed_bytes;
    for number in (100_000..110_000).step_by(10) {
        add(&mut driver, numbered(number..number + 10));
    }
    let bytes_each = (driver.committed_bytes - before) / 1_000;
    assert!(bytes_each < 5_000, "{bytes_each}");
    assert_eq!(members(&mut driver), numbered(0..110_000).members);
    assert!(stored(&mut driver).len() < 10);
    assert_tidy(&mut driver);
}

#[test]
fn many_sets_take_one_commit_and_few_round_trips() {
    let mut driver = Driver::ephemeral();
    driver.scans_log = true;
    let steps = (0..300)
        .map(|word| Step::Merge(v1::Merge { key: format!("word {word}"), ..merge(&["text"]) }));
    assert_eq!(driver.ask(1, with_steps(steps, TransactRequest::default())).error, None);
    assert_eq!(driver.commits, 1);
    assert!(driver.elapsed.as_millis() < 10, "{:?}", driver.elapsed);
}

#[test]
fn a_commit_that_merges_segments_follows_any_rival() {
    for (rival_step, expected) in [
        (Step::Merge(numbered(600..601)), 0..601),
        (Step::Merge(numbered(600..900)), 0..900),
        (deletion(), 300..600),
    ] {
        let mut driver = Driver::ephemeral();
        driver.scans_log = true;
        add(&mut driver, numbered(0..300));
        let call = driver.send(1, alone(Step::Merge(numbered(300..600))));
        while driver.commits == 1 {
            driver.round();
        }
        let mut rival = driver.beside();
        rival.scan_log();
        assert_eq!(rival.ask(1, alone(rival_step)).error, None);
        assert_eq!(driver.response(call).error, None);
        assert!(driver.commits > 2);
        assert_eq!(members(&mut driver), numbered(expected).members);
        assert_tidy(&mut driver);
    }
}

#[test]
fn an_empty_set_has_no_value_and_tells_its_kind_until_its_deletion() {
    let mut driver = Driver::new();
    for (step, lattice) in [(adding(&[]), LatticeType::Set as u32), (deletion(), 0)] {
        assert_eq!(driver.ask(1, alone(step)).error, None);
        let entry = driver.ask(9, alone(get_set())).results.remove(0).entries.remove(0);
        assert_eq!((entry.value, entry.lattice), (None, lattice));
    }
}
