//! What runs ask of the door.

use aft_api::v1::step::Step;
use aft_api::v1::{Change, Isolation, Mark, Merge};
use aft_calls::{Batch, Commit, Handover, Reservation, key_digest};

use super::*;

fn held() -> Run {
    Run { handover: Handover::Hold.into(), ..Run::default() }
}

fn merges() -> Vec<Merge> {
    vec![Merge { key: "set".into(), members: vec![bytes("m")], ..Merge::default() }]
}

#[test]
fn an_access_puts_merges_and_then_gets() {
    let mut rig = Rig::new();
    let task = rig.begin(Run { isolation: Some(Isolation::ReadAtomic.into()), ..Run::default() });
    let changes = vec![Change::default()];
    rig.access(MAIN, Access { changes, merges: merges(), known_versions: vec![5], ..get(task, 1) });
    let request = rig.respond(found(None));
    assert_eq!(request.isolation, Some(Isolation::ReadAtomic.into()));
    let steps: Vec<_> = request.steps.into_iter().filter_map(|step| step.step).collect();
    let [Step::Put(_), Step::Merge(_), Step::Get(read)] = &steps[..] else { panic!("{steps:?}") };
    assert_eq!(read.known_versions, [5]);
}

#[test]
fn a_merge_counts_as_a_write() {
    let mut rig = Rig::new();
    let task = rig.begin(Run { handover: Handover::HoldIfWritten.into(), ..Run::default() });
    let report = Report { merges: merges(), has_merged_output: true, ..returned() };
    rig.report(MAIN, "", task, Some(report));
    assert_eq!(rig.respond(found(None)).end, None);
    let done = rig.done();
    assert_eq!(done.added, [key_digest("set")]);
    let Some(Ending::Finished(finished)) = done.ending else { panic!("the run has not finished") };
    assert!(finished.has_merged_output && finished.held_id == "id");
}

#[test]
fn an_invalid_result_leaves_the_id_open() {
    let mut rig = Rig::new();
    let task = rig.begin(Run::default());
    rig.access(MAIN, get(task, 1));
    rig.respond(found(None));
    let report = Report { ending: Some(report::Ending::Invalid(Mark {})), ..Report::default() };
    rig.report(MAIN, "", task, Some(report));
    assert_eq!(rig.ending(), Ending::Invalid(Mark {}));
    assert!(rig.respond(TransactResponse::default()).keep_open);
}

#[test]
fn a_batch_costs_the_door_nothing() {
    let mut rig = Rig::new();
    let task = rig.begin(Run::default());
    let ending = Some(report::Ending::Batch(Batch::default()));
    rig.report(MAIN, "", task, Some(Report { ending, ..Report::default() }));
    assert_eq!(rig.ending(), Ending::Batch(Batch::default()));
    assert!(rig.requests.is_empty() && rig.agent.is_idle());
}

#[test]
fn an_epilogue_joins_and_holds() {
    let mut rig = Rig::new();
    rig.order("", Run { tokens: vec!["left".into(), "right".into()], ..held() });
    assert_eq!(rig.respond(found(None)).resume.unwrap().tokens.len(), 2);
    let task = rig.task_of(MAIN);
    let ending = Some(report::Ending::Fingerprint(Bytes::new()));
    rig.report(MAIN, "", task, Some(Report { ending, ..Report::default() }));
    assert!(matches!(rig.ending(), Ending::Finished(finished) if finished.held_id == "id"));
}

#[test]
fn a_commit_yields_only_to_an_older_call_of_another_scheduler() {
    for (scheduler, arrived_ms, key, age_ms, is_refused) in [
        (2, 9, 1, 0, true),
        (1, 9, 1, 0, false),
        (2, 10, 1, 0, false),
        (2, 9, 2, 0, false),
        (2, 9, 1, 2_000, false),
    ] {
        let mut rig = Rig::new();
        let task = rig.begin(held());
        rig.report(MAIN, "", task, Some(returned()));
        rig.respond(found(None));
        rig.done();
        let reservations = vec![Reservation { arrived_ms, keys: vec![8, 5, key] }];
        rig.say(scheduler, to_sidecar::Message::Needs(Needs { reservations, ..Needs::default() }));
        rig.pass_ms(age_ms);
        let commit = Commit { written: vec![1], arrived_ms: 10, ..Commit::default() };
        rig.say(1, to_sidecar::Message::Commit(commit));
        assert_eq!(rig.respond(TransactResponse::default()).keep_open, is_refused);
        let [to_scheduler::Message::Response(response)] = &rig.messages[..] else {
            panic!("not one response: {:?}", rig.messages);
        };
        let may_retry = response.error.as_ref().is_some_and(|failure| failure.retry.is_some());
        assert_eq!(may_retry, is_refused);
    }
}
