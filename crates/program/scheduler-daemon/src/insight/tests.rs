//! Tests of the history, and of the forms in which it is shown.

use std::time::Duration;

use aft_scheduler::{CallError, Config, Fate, Outcome, Scheduler, Story, Subject};

use super::facts::Clocks;
use super::history::{CALLS_MAX, SUBJECTS_MAX};
use super::{History, Observer, metrics, page, text};

const HOSTILE: &str = "\u{1b}[2J\"><b>\n\u{202e}";

fn ended(number: usize, name: &str, outcome: Outcome) -> Story {
    let arrived_at = Duration::from_secs(number as u64);
    let error = CallError { text: name.to_owned(), ..CallError::default() };
    let error = (outcome != Outcome::Succeeded).then(|| Box::new(error));
    Story {
        id: number.to_string(),
        subject: Subject { name: name.into(), is_function: false },
        version: None,
        client_id: name.to_owned(),
        output_key: String::new(),
        is_continuation: false,
        arrived_at,
        attempt_count: 3,
        attempts: Vec::new(),
        state: Fate::Ended { at: arrived_at + Duration::from_millis(10), outcome, error },
    }
}

fn observe<T>(history: &History, look: impl FnOnce(&Observer) -> T) -> T {
    let scheduler = Scheduler::new(Config::default(), Duration::ZERO, 1);
    let clocks = Clocks { now: Duration::ZERO, epoch: Duration::ZERO };
    look(&Observer { ip: [127, 0, 0, 1].into(), scheduler: &scheduler, history, clocks })
}

#[test]
fn successes_never_push_a_failure_out() {
    let mut history = History::default();
    history.add(ended(0, "sell", Outcome::Failed));
    (1..=2 * CALLS_MAX).for_each(|number| history.add(ended(number, "sell", Outcome::Succeeded)));
    assert_eq!(history.find("0").len(), 1);
    let found = observe(&history, |observer| observer.find("sell"));
    assert_eq!(found.matches, CALLS_MAX + 1);
    assert_eq!(found.calls[0].id, (2 * CALLS_MAX).to_string());
    assert!(text::of_found(&found).ends_with("These are the latest 20 of 5001 calls."));
    assert!(history.find("").is_empty());
}

#[test]
fn no_success_outlives_a_later_failure() {
    let mut history = History::default();
    history.add(ended(0, "order", Outcome::Succeeded));
    history.add(ended(1, "order", Outcome::Failed));
    (0..CALLS_MAX).for_each(|number| history.add(ended(2 + number, "other", Outcome::Failed)));
    assert!(history.find("order").is_empty());
}

#[test]
fn the_totals_of_surplus_names_are_added_up() {
    let mut history = History::default();
    for number in 0..SUBJECTS_MAX + 7 {
        history.add(ended(number, &format!("dag {number}"), Outcome::Succeeded));
    }
    let subjects = observe(&history, |observer| observer.subjects());
    assert_eq!(subjects.len(), SUBJECTS_MAX + 1);
    let metrics = metrics::render(&subjects);
    for line in [
        r#"aft_cloudburst_calls_total{dag="(other)",kind="dag",outcome="succeeded"} 7"#,
        r#"aft_cloudburst_retries_total{dag="(other)",kind="dag"} 14"#,
        r#"aft_cloudburst_call_seconds_bucket{dag="(other)",kind="dag",le="0.005"} 0"#,
        r#"aft_cloudburst_call_seconds_bucket{dag="(other)",kind="dag",le="0.01"} 7"#,
    ] {
        assert!(metrics.lines().any(|shown| shown == line), "{line}");
    }
}

#[test]
fn the_text_of_users_stays_text() {
    let mut history = History::default();
    history.add(ended(0, HOSTILE, Outcome::Failed));
    let found = observe(&history, |observer| observer.find(HOSTILE));
    for shown in [text::of_found(&found), text::verdict(&found.calls[0])] {
        assert!(shown.contains(r#"\u{1b}[2J"><b>\n\u{202e}"#), "{shown}");
        assert!(!shown.contains('\u{1b}'), "{shown}");
    }
    let page = page::of_found([127, 0, 0, 1].into(), HOSTILE, &found);
    assert!(page.contains("&quot;&gt;&lt;b&gt;") && !page.contains("\"><b>"), "{page}");
    assert_eq!(text::printable(r"Zoë's C:\ हिन्दी"), r"Zoë's C:\ हिन्दी");
}
