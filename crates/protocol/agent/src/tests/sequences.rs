//! Runs with several functions.

use aft_api::v1::transact_request::End;
use aft_api::v1::{Change, Mark};
use aft_calls::{Handover, Raised, Value};

use super::*;
use crate::Liveness;

fn value(text: &str) -> Value {
    Value { body: bytes(text), ..Value::default() }
}

/// Orders the functions `a`, `b` and `c`, each with its name as an argument. Returns the number of the first task.
fn begin_three(rig: &mut Rig) -> u64 {
    let task = |name: &str| Task {
        function: name.into(),
        arguments: vec![value(name)],
        ..Task::default()
    };
    let tasks = ["a", "b", "c"].map(task).into();
    let run = Run { executor: MAIN, tasks, handover: Handover::Hold.into(), ..Run::default() };
    rig.last_order += 1;
    rig.say(1, to_sidecar::Message::Run(run));
    rig.task_of(MAIN)
}

fn returning(result: &str) -> Report {
    let results = Arguments { values: vec![value(result)] };
    Report { ending: Some(report::Ending::Returned(results)), ..Report::default() }
}

fn writing(result: &str) -> Report {
    Report { changes: vec![Change::default()], ..returning(result) }
}

#[test]
fn functions_pass_their_results_on_in_one_attempt_and_before_other_runs() {
    let mut rig = Rig::new();
    let first = begin_three(&mut rig);
    rig.order("", Run::default());
    rig.pass_ms(50);
    rig.report(MAIN, "", first, Some(writing("of a")));
    let [(_, Reply::Task(second))] = &rig.take_replies()[..] else { panic!("no second task") };
    assert_eq!(second.arguments, [value("b"), value("of a")]);

    rig.access(MAIN, get(second.number, 1));
    assert_eq!(rig.requests.len(), 1, "the get waits for the writes of the first function");
    assert_eq!(rig.respond(found(None)).end, None);
    assert_eq!(rig.respond(found(None)).attempt, "attempt");
    rig.take_replies();
    rig.report(MAIN, "", second.number, Some(returning("of b")));
    let third = rig.task_of(MAIN);
    assert!(rig.messages.is_empty());

    rig.report(MAIN, "", third, Some(returning("of c")));
    let done = rig.done();
    assert_eq!(done.passed_us, [50_000, 0]);
    let Some(Ending::Finished(finished)) = done.ending else { panic!("the run has not finished") };
    assert_eq!((finished.results, finished.held_id), (vec![value("of c")], "id".to_owned()));
}

#[test]
fn a_slow_function_ends_the_run_with_a_token_unless_its_result_is_large() {
    let mut rig = Rig::new();
    let first = begin_three(&mut rig);
    rig.pass_ms(100);
    rig.report(MAIN, "", first, Some(writing(&"x".repeat(1 << 20))));
    let second = rig.task_of(MAIN);
    rig.respond(found(None));
    rig.report(MAIN, "", second, Some(returning("of b")));
    assert!(rig.replies.is_empty());
    assert_eq!(rig.respond(TransactResponse::default()).end, Some(End::HandOn(Mark {})));
    let done = rig.done();
    assert_eq!(done.passed_us, [100_000]);
    assert!(matches!(done.ending, Some(Ending::Finished(finished)) if finished.held_id.is_empty()));
}

#[test]
fn an_error_and_a_crash_name_their_function() {
    for crashes in [false, true] {
        let mut rig = Rig::new();
        let first = begin_three(&mut rig);
        rig.report(MAIN, "", first, Some(returning("of a")));
        let second = rig.task_of(MAIN);
        rig.pass_ms(150);
        assert_eq!(rig.status.positions[0].passed_us.len(), 1);
        if crashes {
            rig.agent.executor_is(rig.now, MAIN, Liveness::Gone);
            rig.collect();
        } else {
            let ending = Some(report::Ending::Raised(Raised::default()));
            rig.report(MAIN, "", second, Some(Report { ending, ..Report::default() }));
        }
        let done = rig.done();
        assert_eq!((done.passed_us.len(), done.took_us), (1, 150_000));
        assert_eq!(matches!(done.ending, Some(Ending::Crashed(_))), crashes);
        assert!(rig.replies.is_empty());
    }
}
