//! The start and the end of workers, and the code that processes keep.

use aft_api::v1::Mark;
use aft_calls::Inquiry;

use super::*;
use crate::Liveness;
use crate::processes::WORKERS_MAX;

const EXIT: Reply = Reply::Exit(Mark {});

fn with_worker() -> Rig {
    let mut rig = Rig::new();
    rig.next(WORKER, "a");
    rig
}

fn tell_liveness(rig: &mut Rig, sender: u64, liveness: Liveness) {
    rig.agent.executor_is(rig.now, sender, liveness);
    rig.collect();
}

#[test]
fn a_run_stays_while_its_worker_starts() {
    let mut rig = Rig::new();
    rig.order("a", Run::default());
    assert_eq!(rig.take_replies(), [(MAIN, Reply::StartWorker(bytes("a")))]);
    rig.next(MAIN, "");
    rig.pass_ms(900);
    assert!(rig.replies.is_empty() && rig.messages.is_empty());
    assert!(rig.status.executors[0].is_busy);
    rig.pass_ms(100);
    assert_eq!(rig.take_replies(), [(MAIN, Reply::StartWorker(bytes("a")))]);
    rig.next(WORKER, "a");
    let task = rig.task_of(WORKER);
    rig.pass_ms(50);
    rig.report(WORKER, "a", task, Some(returned()));
    assert_eq!(rig.done().took_us, 50_000);
    assert!(rig.requests.is_empty());
}

#[test]
fn a_worker_that_never_asks_crashes_its_run() {
    let mut rig = Rig::new();
    rig.order("a", Run::default());
    rig.pass_ms(30_000);
    assert_eq!(rig.ending(), Ending::Crashed(Mark {}));
    assert!(!rig.status.executors[0].is_busy);
}

#[test]
fn the_death_of_a_worker_crashes_only_its_run() {
    let mut rig = with_worker();
    rig.order("a", Run::default());
    rig.task_of(WORKER);
    rig.order("", Run::default());
    assert!(rig.replies.is_empty());
    tell_liveness(&mut rig, WORKER, Liveness::Gone);
    assert_eq!(rig.ending(), Ending::Crashed(Mark {}));
    assert!(rig.messages.is_empty());
    rig.task_of(MAIN);
}

#[test]
fn the_workers_end_with_the_main_process() {
    let mut rig = with_worker();
    rig.next(CHILD, "b");
    rig.order("b", Run::default());
    let task = rig.task_of(CHILD);
    tell_liveness(&mut rig, MAIN, Liveness::Gone);
    assert_eq!(rig.ending(), Ending::Crashed(Mark {}));
    rig.report(CHILD, "b", task, Some(returned()));
    assert_eq!(rig.take_replies(), [(WORKER, EXIT), (CHILD, EXIT)]);
    assert!(rig.status.executors.is_empty());
}

#[test]
fn a_running_main_process_does_not_hide_the_pause_of_a_worker() {
    let mut rig = with_worker();
    rig.order("a", Run::default());
    tell_liveness(&mut rig, WORKER, Liveness::Paused);
    tell_liveness(&mut rig, MAIN, Liveness::Running);
    rig.pass_ms(3_000);
    assert_eq!(rig.ending(), Ending::Declined(Mark {}));
}

#[test]
fn a_worker_may_introduce_its_executor() {
    let mut rig = Rig::without_executor();
    rig.next(WORKER, "a");
    assert!(rig.status.executors[0].is_busy);
    rig.next(MAIN, "");
    rig.order("a", Run::default());
    rig.task_of(WORKER);
}

#[test]
fn a_further_worker_displaces_the_least_recently_used_one() {
    let mut rig = Rig::new();
    for worker in (100..).take(WORKERS_MAX) {
        rig.next(worker, &worker.to_string());
    }
    rig.pass_ms(50);
    rig.order("100", Run::default());
    let task = rig.task_of(100);
    rig.report(100, "100", task, Some(returned()));
    rig.next(WORKER, "a");
    assert_eq!(rig.take_replies(), [(101, EXIT)]);
    // The first reply may be lost.
    rig.next(101, "101");
    assert_eq!(rig.take_replies(), [(101, EXIT)]);
}

#[test]
fn a_worker_stays_until_each_heard_scheduler_can_do_without_it() {
    let mut rig = with_worker();
    rig.pass_ms(5_000);
    rig.need(2, 5, None);
    rig.need(1, 6, Some(&[]));
    rig.pass_ms(9_000);
    assert!(rig.replies.is_empty());
    assert_eq!(rig.status.edition, 6);
    rig.need(1, 6, None);
    rig.pass_ms(2_000);
    assert_eq!(rig.take_replies(), [(WORKER, EXIT)]);
}

#[test]
fn a_worker_with_a_task_stays() {
    let mut rig = with_worker();
    rig.order("a", Run::default());
    let task = rig.task_of(WORKER);
    rig.need(1, 1, Some(&[]));
    rig.pass_ms(3_000);
    rig.report(WORKER, "a", task, Some(returned()));
    assert!(matches!(rig.ending(), Ending::Finished(_)));
    rig.pass_ms(3_000);
    assert_eq!(rig.take_replies(), [(WORKER, EXIT)]);
}

#[test]
fn each_process_hears_once_that_the_code_has_shrunk() {
    let mut rig = with_worker();
    rig.need(1, 1, Some(&["a", "old"]));
    rig.need(1, 2, Some(&["a", "new", "old"]));
    let task = rig.begin(Run::default());
    rig.need(1, 3, Some(&["a", "new"]));
    rig.report(MAIN, "", task, Some(returned()));
    let keep = Reply::Keep(digests(&["a", "new"]));
    assert_eq!(rig.take_replies(), [(WORKER, keep.clone()), (MAIN, keep)]);
    rig.next(WORKER, "a");
    rig.next(MAIN, "");
    rig.pass_ms(3_000);
    assert!(rig.replies.is_empty());
}

#[test]
fn an_executor_that_departs_takes_no_run() {
    let mut rig = Rig::new();
    rig.begin(Run::default());
    rig.pass_ms(50);
    rig.ask(CHILD, Request::Inquiry(Inquiry { departs: true }));
    let state = aft_calls::ExecutorState { is_ready: true, is_idle: false, busy_ms: 50 };
    assert_eq!(rig.take_replies(), [(CHILD, Reply::State(state))]);
    assert!(rig.status.executors[0].departs);
    rig.order("", Run::default());
    assert_eq!(rig.ending(), Ending::Declined(Mark {}));
}

#[test]
fn a_scheduler_of_the_options_needs_no_executor() {
    let mut rig = Rig::without_executor();
    rig.agent.dial(&["127.0.0.2".into()]).unwrap();
    rig.pass_ms(120_000);
    assert_eq!(rig.status.scheduler, 1);
    assert!(rig.agent.next_deadline().is_some());
}
