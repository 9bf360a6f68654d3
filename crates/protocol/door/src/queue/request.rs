//! Checks the steps of consumers and operators.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::MESSAGES_MAX;
use super::access::Result;
use super::group::{Receipt, is_id};
use crate::failure::{invalid, require_guards, too_large};
use crate::records::{Declaration, Delivery};
use crate::{Caller, plan};
use aft_api::v1::step::Step::{self, Consume, Declare, Groups, Manage, Peek, Receive, Redrive};
use aft_api::v1::{self, Action};
use aft_storage::GuardSupport;
use aft_storage::queue::Group;

const CONSUMER_BYTES_MAX: usize = 64;
const ERROR_BYTES_MAX: usize = 1_000;
const HOST_BYTES_MAX: usize = 100;
/// The most messages that the consumers in a group's state hold together. Each round writes all their ids.
pub(super) const HELD_MAX: usize = 4_096;
const LEASE_MS: RangeInclusive<u32> = 100..=43_200_000;
const DEFAULT_LEASE_MS: u32 = 30_000;
const PAUSE_MS_MAX: u32 = 86_400_000;
/// The name of a loop of Receive steps begins with this text. The loop gets the name as `next`.
pub(super) const LOOP: &str = "loop-";

/// A request of a consumer or an operator that is valid and allowed.
pub(crate) enum Request {
    Consume(Group, Box<Call>),
    Declare(Group, Declaration),
    Remove(Group),
    /// The topic is escaped, and empty for all topics.
    Groups(v1::Groups),
    Peek(Group, v1::Peek),
    Redrive(Group, v1::Redrive),
    /// The name of the group is empty in the purge of a topic.
    Manage(Group, v1::Manage),
}

/// A Consume or a Receive.
#[derive(Clone, Default)]
pub(crate) struct Call {
    /// Empty in a Receive that continues no loop, and in a Consume that only ends deliveries.
    pub(super) consumer: String,
    pub(super) is_receive: bool,
    /// The Receive begins a loop, which replaces earlier ones.
    pub(super) begins_loop: bool,
    pub(super) limit: usize,
    pub(super) wait: Duration,
    pub(super) lease_ms: u32,
    pub(super) closes: bool,
    pub(super) connection: u64,
    /// The connection shows whether the consumer lives.
    pub(super) is_bound: bool,
    pub(super) reports: Arc<Reports>,
    /// The most messages that a pool holds. 0 for a loop that reports each message.
    pub(super) held_max: usize,
    /// 0 for none.
    pub(super) job_timeout_ms: u32,
    /// The pause of the failed messages, in place of the group's.
    pub(super) delay_ms: Option<u32>,
    /// Why those have failed, and where the consumer runs.
    pub(super) error: String,
    pub(super) host: String,
    pub(super) counts_overdue: bool,
    pub(super) is_worker: bool,
    pub(super) runs_alone: bool,
    pub(super) skips_timeout_pause: bool,
    /// The process for which the [keeper](super::keeper) renews the lease.
    pub(super) process: Option<u32>,
    /// The request is such a renewal, and says nothing else.
    pub(super) is_from_keeper: bool,
}

impl Call {
    /// Whether the request is of no consumer, and its receipts count for any consumer.
    pub(super) fn is_by_receipt(&self) -> bool {
        self.consumer.is_empty() && !self.is_receive
    }
}

/// What a consumer says about its messages.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) handled: Vec<Receipt>,
    pub(super) failed: Vec<Receipt>,
    pub(super) returned: Vec<Receipt>,
    pub(super) holding: Vec<Receipt>,
    /// The ids of a Receive.
    pub(super) acknowledged: Vec<String>,
    /// The ids of the messages that an operator drops.
    pub(super) dropped: Vec<String>,
}

impl Reports {
    pub(super) fn ending(&self) -> impl Iterator<Item = &Receipt> {
        self.handled.iter().chain(&self.failed).chain(&self.returned)
    }

    pub(super) fn receipts(&self) -> impl Iterator<Item = &Receipt> {
        self.ending().chain(&self.holding)
    }

    /// Whether the consumer still works on a delivery. `holding` is sorted.
    pub(super) fn is_holding(&self, delivery: &Delivery) -> bool {
        let wanted = (&delivery.message_id, delivery.number);
        self.holding.binary_search_by(|one| (&one.id, one.number).cmp(&wanted)).is_ok()
    }

    /// The number of messages whose deliveries end.
    pub(super) fn ends(&self) -> usize {
        self.ending().count() + self.acknowledged.len() + self.dropped.len()
    }
}

impl Request {
    /// Takes the step of a consumer or an operator out of a request, if it has one.
    pub(crate) fn take(
        steps: &mut Vec<v1::Step>,
        caller: &Caller,
        guards: GuardSupport,
    ) -> Result<Option<Self>> {
        let is_ours = |step: &Step| {
            matches!(step, Receive(_) | Consume(_) | Declare(_))
                || matches!(step, Groups(_) | Peek(_) | Redrive(_) | Manage(_))
        };
        if !steps.iter().any(|step| step.step.as_ref().is_some_and(is_ours)) {
            return Ok(None);
        }
        let why = "consume, receive, declare, groups, peek, manage and redrive are the only step of their request";
        let request = match steps.pop().filter(|_| steps.is_empty()).and_then(|step| step.step) {
            Some(Receive(receive)) => Self::receive(receive, caller),
            Some(Consume(consume)) => Self::consume(consume, caller),
            Some(Declare(declare)) => Self::declare(&declare, caller, guards),
            Some(Groups(groups)) => Self::groups(groups, caller),
            Some(Peek(peek)) => Self::peek(peek, caller),
            Some(Redrive(redrive)) => Self::redrive(redrive, caller),
            Some(Manage(manage)) => Self::manage(manage, caller),
            _ => Err(invalid("request", why)),
        };
        request.map(Some)
    }

    fn receive(receive: v1::Receive, caller: &Caller) -> Result<Self> {
        let v1::Receive { topic, group, acknowledge, limit, start_after, wait_ms } = receive;
        let limit = counted(limit, &[&acknowledge])?;
        let group = caller.writable_group(&topic, &group)?;
        if !acknowledge.iter().all(|id| is_id(&group, id)) {
            return Err(invalid("message_id", "acknowledge takes the ids of received messages"));
        }
        let continues = start_after.starts_with(LOOP) && start_after.len() <= CONSUMER_BYTES_MAX;
        let call = Call {
            consumer: if continues { start_after } else { String::new() },
            is_receive: true,
            begins_loop: !continues && limit > 0,
            limit,
            wait: plan::wait(wait_ms)?,
            lease_ms: DEFAULT_LEASE_MS,
            connection: caller.connection,
            is_bound: !caller.is_remote,
            reports: Arc::new(Reports { acknowledged: acknowledge, ..Reports::default() }),
            ..Call::default()
        };
        Ok(Self::Consume(group, Box::new(call)))
    }

    fn consume(consume: v1::Consume, caller: &Caller) -> Result<Self> {
        let v1::Consume { handled, failed, returned, holding, closes, .. } = &consume;
        let limit = counted(consume.limit, &[handled, failed, returned, holding])?;
        let group = caller.writable_group(&consume.topic, &consume.group)?;
        let only_ends = limit == 0 && holding.is_empty() && !closes;
        if consume.consumer.len() > CONSUMER_BYTES_MAX || consume.consumer.is_empty() && !only_ends
        {
            let why = format!("the name of a consumer has 1 to {CONSUMER_BYTES_MAX} bytes");
            return Err(invalid("consumer", why));
        }
        let lease_ms = if consume.lease_ms == 0 { DEFAULT_LEASE_MS } else { consume.lease_ms };
        if !LEASE_MS.contains(&lease_ms) {
            let (min, max) = LEASE_MS.into_inner();
            let why = format!("lease_ms is {lease_ms}; allowed are {min} to {max}");
            return Err(invalid("lease", why));
        }
        if *closes && limit > 0 {
            return Err(invalid("limit", "a consumer that closes takes no messages"));
        }
        if consume.delay_ms.is_some_and(|delay_ms| delay_ms > PAUSE_MS_MAX) {
            let why =
                format!("a failed message has a delay of at most {PAUSE_MS_MAX} milliseconds");
            return Err(invalid("delay", why));
        }
        let receipts = |texts: &[String]| -> Result<Vec<Receipt>> {
            texts.iter().map(|text| Receipt::parse(&group, text)).collect()
        };
        let mut reports = Reports {
            handled: receipts(handled)?,
            failed: receipts(failed)?,
            returned: receipts(returned)?,
            holding: receipts(holding)?,
            ..Reports::default()
        };
        reports.holding.sort_unstable();
        let call = Call {
            error: shortened(&consume.error, ERROR_BYTES_MAX),
            host: shortened(&consume.host, HOST_BYTES_MAX),
            counts_overdue: consume.counts_overdue,
            is_worker: consume.is_worker,
            runs_alone: consume.runs_alone,
            skips_timeout_pause: consume.skips_timeout_pause,
            process: caller.process.filter(|_| consume.renews_while_running),
            limit,
            wait: plan::wait(consume.wait_ms)?,
            lease_ms,
            closes: *closes,
            connection: caller.connection,
            is_bound: consume.ends_with_connection,
            reports: Arc::new(reports),
            held_max: counted(consume.held_max, &[])?,
            job_timeout_ms: consume.job_timeout_ms,
            delay_ms: consume.delay_ms,
            consumer: consume.consumer,
            ..Call::default()
        };
        Ok(Self::Consume(group, Box::new(call)))
    }

    fn declare(declare: &v1::Declare, caller: &Caller, guards: GuardSupport) -> Result<Self> {
        let group = caller.writable_group(&declare.topic, &declare.group)?;
        let v1::Declare { deliveries_max, shared, pause_ms, pause_max_ms, limit, .. } = *declare;
        if declare.removes {
            let numbers = [deliveries_max, pause_ms, pause_max_ms, limit];
            let is_bare = numbers == [0; 4] && !shared && declare.dead_letter_topic.is_empty();
            let why = "the removal of a group takes no settings";
            return if is_bare {
                Ok(Self::Remove(group))
            } else {
                Err(invalid("dead_letter", why))
            };
        }
        let dead_letter_topic = dead_letter_topic_of(declare, caller)?;
        check_pauses(pause_ms, pause_max_ms)?;
        if limit as usize > HELD_MAX || limit > 0 && !shared {
            let why = format!("only a shared group has a limit, of at most {HELD_MAX} messages");
            return Err(invalid("limit", why));
        }
        if shared {
            require_guards(guards, "a shared group")?;
        }
        let declaration = Declaration {
            deliveries_max,
            dead_letter_topic,
            shared,
            pause_ms,
            pause_max_ms,
            limit,
        };
        Ok(Self::Declare(group, declaration))
    }

    fn groups(mut groups: v1::Groups, caller: &Caller) -> Result<Self> {
        if !groups.topic.is_empty() {
            groups.topic = caller.readable_topic(&groups.topic)?;
        }
        Ok(Self::Groups(groups))
    }

    fn peek(peek: v1::Peek, caller: &Caller) -> Result<Self> {
        counted(peek.limit, &[])?;
        let group = caller.readable_group(&peek.topic, &peek.group)?;
        Ok(Self::Peek(group, peek))
    }

    fn redrive(redrive: v1::Redrive, caller: &Caller) -> Result<Self> {
        counted(0, &[&redrive.message_ids])?;
        let group = caller.writable_group(&redrive.topic, &redrive.group)?;
        if !redrive.message_ids.iter().all(|id| is_id(&group, id)) {
            return Err(invalid("message_id", "redrive takes the ids of dead letters"));
        }
        Ok(Self::Redrive(group, redrive))
    }

    fn manage(manage: v1::Manage, caller: &Caller) -> Result<Self> {
        counted(0, &[&manage.message_ids])?;
        let (action, ids) = (manage.action(), &manage.message_ids);
        let group = match action {
            Action::Purge if manage.group.is_empty() => {
                Group::new(&caller.writable_topic(&manage.topic)?, "")
            }
            _ => caller.writable_group(&manage.topic, &manage.group)?,
        };
        if action == Action::Unspecified || manage.dead_letters && action != Action::Purge {
            let why = "the action is pause, resume, purge or drop; only a purge takes dead_letters";
            return Err(invalid("action", why));
        }
        if ids.is_empty() == (action == Action::Drop) || !ids.iter().all(|id| is_id(&group, id)) {
            let why = "a drop takes the ids of messages, and no other action does";
            return Err(invalid("message_id", why));
        }
        Ok(Self::Manage(group, manage))
    }
}

fn shortened(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

/// Checks the numbers of messages in a step, and returns its limit.
fn counted(limit: u32, lists: &[&Vec<String>]) -> Result<usize> {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    if limit > MESSAGES_MAX || lists.iter().any(|list| list.len() > MESSAGES_MAX) {
        let why = format!("a request takes or acknowledges at most {MESSAGES_MAX} messages");
        return Err(too_large("too_many_messages", why));
    }
    Ok(limit)
}

/// The escaped topic. Empty if the group has no limit of deliveries.
fn dead_letter_topic_of(declare: &v1::Declare, caller: &Caller) -> Result<String> {
    let topic = &declare.dead_letter_topic;
    let refused = |why| Err(invalid("dead_letter", why));
    match (declare.deliveries_max, topic.is_empty()) {
        (0, true) => Ok(String::new()),
        (0, _) | (_, true) => {
            refused("a limit of deliveries and a dead-letter topic need each other")
        }
        _ if *topic == declare.topic => refused("a topic is not its own dead-letter topic"),
        _ => caller.writable_topic(topic),
    }
}

fn check_pauses(pause_ms: u32, pause_max_ms: u32) -> Result<()> {
    if pause_ms.max(pause_max_ms) > PAUSE_MS_MAX {
        return Err(invalid("pause", format!("a pause has at most {PAUSE_MS_MAX} milliseconds")));
    }
    if (1..pause_ms).contains(&pause_max_ms) {
        let why = format!("pause_max_ms is {pause_max_ms}, which is less than pause_ms");
        return Err(invalid("pause", why));
    }
    Ok(())
}
