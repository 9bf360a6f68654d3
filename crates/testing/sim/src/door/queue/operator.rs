//! An operator who pauses a group, drops messages and purges, while senders and consumers work.

use aft_api::v1::step::Step;
use aft_api::v1::{Action, Manage};

use super::TOPIC;
use super::record::{Dropping, Fate};
use crate::door::line::Line;
use crate::door::requests::with_steps;

/// Number of requests for a pause, and for its end.
const TRIES: usize = 3;
const DROPS: usize = 3;

/// Pauses a group only once, because a resume without a reply could end a later pause.
pub(super) async fn pause_and_resume(line: Line, group: usize) {
    line.pause(0..1_500).await;
    let pause = step(&line, group, Action::Pause);
    let paused = repeat(&line, &pause).await;
    line.record(|record| record.queue.groups[group].paused = paused);
    line.pause(500..3_000).await;
    let resumed = repeat(&line, &step(&line, group, Action::Resume)).await;
    line.record(|record| record.queue.groups[group].resumed = resumed);
}

/// Ends the pause again, if the group has had one. A pause may take effect late, and a failover may lose a resume.
pub(super) async fn resume_again(line: &Line, group: usize, site: usize) {
    if line.record(|record| record.queue.groups[group].paused.asked().is_some()) {
        manage(line, site, step(line, group, Action::Resume)).await;
    }
}

/// Drops recent messages by their ids. The messages may be waiting, delayed, held or handled.
pub(super) async fn drop_some(line: Line, group: usize) {
    for _ in 0..DROPS {
        line.pause(100..1_000).await;
        let recent: Vec<_> = line.record(|record| {
            let all = record.queue.messages.iter().enumerate().rev();
            let named = all.filter(|(_, message)| !message.id.is_empty());
            named.take(3).map(|(number, message)| (number, message.id.clone())).collect()
        });
        let chosen = line.rng().choice(recent);
        let Some((number, id)) = chosen else { continue };
        let step = Manage { message_ids: vec![id], ..step(&line, group, Action::Drop) };
        let fate = manage(&line, line.any_site(), step).await;
        let dropping = Dropping { message: Some(number), fate };
        line.record(|record| record.queue.groups[group].drops.push(dropping));
    }
}

/// Purges one group, or all groups of the topic.
pub(super) async fn purge(line: Line, group: usize) {
    line.pause(200..3_000).await;
    let mut step = step(&line, group, Action::Purge);
    let is_of_topic = line.chance(30);
    if is_of_topic {
        step.group.clear();
    }
    let fate = manage(&line, line.any_site(), step).await;
    line.record(|record| {
        for (number, one) in record.queue.groups.iter_mut().enumerate() {
            if is_of_topic || number == group {
                one.drops.push(Dropping { message: None, fate });
            }
        }
    });
}

fn step(line: &Line, group: usize, action: Action) -> Manage {
    let group = line.record(|record| record.queue.groups[group].name.to_owned());
    Manage { topic: TOPIC.to_owned(), group, action: action.into(), ..Manage::default() }
}

async fn repeat(line: &Line, step: &Manage) -> Fate {
    let mut fate = Fate::Asked(line.now());
    for _ in 0..TRIES {
        if manage(line, line.any_site(), step.clone()).await.confirmed().is_some() {
            fate.confirm(line.now());
            break;
        }
        line.pause(0..400).await;
    }
    fate
}

/// Sends the step with the `next` of each result, until the step has ended or a request fails.
async fn manage(line: &Line, site: usize, mut step: Manage) -> Fate {
    let mut fate = Fate::Asked(line.now());
    loop {
        let exchange = line.ask(site, with_steps([Step::Manage(step.clone())])).await;
        let Some(result) = exchange.result() else { return fate };
        if result.next.is_empty() {
            fate.confirm(line.now());
            return fate;
        }
        step.start_after.clone_from(&result.next);
    }
}
