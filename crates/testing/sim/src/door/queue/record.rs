//! What the clients of the queue saw. All times are those of the run, which no node knows.

use std::time::Duration;

/// The pause of both groups after the first failure of a message.
pub(crate) const PAUSE: Duration = Duration::from_millis(400);
/// The delay of a message that is never due in a run.
pub(crate) const FAR: Duration = Duration::from_secs(300 * 24 * 3_600);
/// The keys of the messages in [`Poisoned`], by their numbers.
pub(crate) const POISONED_KEYS: [&str; 7] = ["", "bad", "", "", "good", "good", ""];
/// This number of the first messages in [`Poisoned`] always fails.
pub(crate) const POISONS: usize = 3;
/// The keys of the messages in [`Hanging`], by their numbers. The jobs of the first message hang.
pub(crate) const HANGING_KEYS: [&str; 4] = ["order", "order", "", "other"];
pub(crate) const HANGING_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const HANGING_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) messages: Vec<Message>,
    pub(crate) groups: Vec<Group>,
    /// Number of consumers so far.
    pub(crate) consumers: usize,
    /// The keys that confirmed commits have written beside the messages, in the order of the replies.
    pub(crate) writes: Vec<(String, Span)>,
    /// Number of keys so far that have a commit of their own.
    pub(crate) notes: usize,
    pub(crate) alarm: Alarm,
    pub(crate) poisoned: Poisoned,
    pub(crate) letter: Letter,
    pub(crate) hanging: Hanging,
}

/// A topic whose first message has overdue jobs.
#[derive(Debug, Default)]
pub(crate) struct Hanging {
    /// 0 for no limit.
    pub(crate) limit: u32,
    pub(crate) jobs: Vec<Job>,
    /// Whether a peek has found no dead letter, long after the time of all tries.
    pub(crate) lacks_dead_letter: bool,
    /// When the jobs of the first message stop hanging. `None` if an operator has dropped that message.
    pub(crate) hang_end: Option<Duration>,
    /// Whether a worker has come to its end.
    pub(crate) has_ended: bool,
    pub(crate) has_failed_request: bool,
}

#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) message: usize,
    /// When the worker has asked for the message.
    pub(crate) asked: Duration,
    pub(crate) ran: Span,
}

/// A topic whose first messages always fail, with one consumer and without faults.
#[derive(Debug, Default)]
pub(crate) struct Poisoned {
    /// The numbers of the messages, in the order in which they have come.
    pub(crate) deliveries: Vec<usize>,
    /// Whether the consumer has come to its end without a failed request.
    pub(crate) has_ended: bool,
}

/// The only message of a topic, which always fails and is redriven.
#[derive(Debug, Default)]
pub(crate) struct Letter {
    /// The id that the emit has returned.
    pub(crate) id: String,
    /// The ids in its deliveries.
    pub(crate) delivered: Vec<String>,
    /// The ids of its dead letters.
    pub(crate) peeked: Vec<String>,
    /// The counts of the redrives, which have named these ids.
    pub(crate) redriven: Vec<u32>,
}

/// The only message of a topic, which is sent without faults while a consumer waits.
#[derive(Debug, Default)]
pub(crate) struct Alarm {
    pub(crate) emit: Fate,
    /// The consumer's request, if it has succeeded.
    pub(crate) waited: Option<Span>,
}

/// Something has happened between these times: those of a request, and of the reply that confirms it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    pub(crate) from: Duration,
    pub(crate) until: Duration,
}

/// What a client knows of a change.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Fate {
    /// No client has asked for it.
    #[default]
    Unasked,
    /// It was asked for at this time, and may have taken effect.
    Asked(Duration),
    Confirmed(Span),
}

#[derive(Debug, Default)]
pub(crate) struct Message {
    /// Empty for no key.
    pub(crate) key: &'static str,
    /// The message must not come before this time. `None` without a delay.
    pub(crate) due: Option<Duration>,
    /// The commit of its transaction. `Unasked` if the transaction aborts.
    pub(crate) emit: Fate,
    pub(crate) cancel: Fate,
    /// The id that the emit has returned. Empty if no reply has come.
    pub(crate) id: String,
    pub(crate) is_of_backlog: bool,
    pub(crate) is_from_sql: bool,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: &'static str,
    pub(crate) is_shared: bool,
    /// Whether the store has isolation levels. Otherwise the group only gets each message at least once.
    pub(crate) has_guards: bool,
    pub(crate) declared: Span,
    /// 0 for no limit.
    pub(crate) limit: u32,
    pub(crate) paused: Fate,
    pub(crate) resumed: Fate,
    pub(crate) drops: Vec<Dropping>,
    /// In the order in which consumers have got them.
    pub(crate) deliveries: Vec<Delivery>,
    /// How the last consumer has ended: without a message left, or with this reply. `None` if it had no chance.
    pub(crate) end: Option<Result<(), String>>,
}

/// A drop or a purge.
#[derive(Debug)]
pub(crate) struct Dropping {
    /// `None` for a purge.
    pub(crate) message: Option<usize>,
    pub(crate) fate: Fate,
}

/// The read of a handler, through the node that has delivered its message.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) span: Span,
    /// The keys without a value.
    pub(crate) missing: Vec<String>,
}

/// A message in the hands of a consumer.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// The payload, if it is a number.
    pub(crate) message: Option<usize>,
    pub(crate) id: String,
    pub(crate) consumer: usize,
    /// The count in the reply.
    pub(crate) count: u32,
    pub(crate) got: Span,
    /// The same as `got.from`, unless the reply may repeat an earlier one that was lost.
    pub(crate) began_after: Duration,
    /// The least pause after a failure.
    pub(crate) pause: Duration,
    pub(crate) reading: Option<Reading>,
    pub(crate) lease_ends: Duration,
    /// The end of the last lease, or when the consumer began to give the message up.
    pub(crate) held_until: Duration,
    pub(crate) is_renewed: bool,
    /// Whether a reply has said that the consumer has lost the message.
    pub(crate) is_lost: bool,
    pub(crate) handled: Fate,
    /// The commit of a transaction with an `Ack`.
    pub(crate) acked: Fate,
    /// Whether its `Ack` was refused as `message_lost`. The work has not taken effect, even if the consumer then reports it as handled.
    pub(crate) is_refused: bool,
    /// Whether the refusal has said that the consumer itself had acknowledged the message.
    pub(crate) is_called_acknowledged: bool,
    /// It counts as confirmed only within the lease.
    pub(crate) failed: Fate,
}

/// The key that the transaction of a message writes, too.
pub(crate) fn order_key(message: usize) -> String {
    format!("order/{message}")
}

/// The key that the transaction with the `Ack` of a delivery writes.
pub(crate) fn effect_key(group: &str, place: usize) -> String {
    format!("effect/{group}/{place}")
}

impl Queue {
    pub(super) fn note_write(&mut self, key: String, commit: Fate) {
        self.writes.extend(commit.confirmed().map(|span| (key, span)));
    }
}

impl Poisoned {
    pub(crate) fn has_all_good(&self) -> bool {
        (POISONS..POISONED_KEYS.len()).all(|number| self.deliveries.contains(&number))
    }
}

impl Fate {
    pub(crate) fn asked(self) -> Option<Duration> {
        match self {
            Self::Unasked => None,
            Self::Asked(from) | Self::Confirmed(Span { from, .. }) => Some(from),
        }
    }

    pub(crate) fn confirmed(self) -> Option<Span> {
        if let Self::Confirmed(span) = self { Some(span) } else { None }
    }

    pub(super) fn confirm(&mut self, until: Duration) {
        if let Self::Asked(from) = *self {
            *self = Self::Confirmed(Span { from, until });
        }
    }
}

impl Group {
    pub(super) fn new(
        name: &'static str,
        is_shared: bool,
        has_guards: bool,
        declared: Span,
    ) -> Self {
        Self {
            name,
            is_shared,
            has_guards,
            declared,
            limit: 0,
            paused: Fate::Unasked,
            resumed: Fate::Unasked,
            drops: Vec::new(),
            deliveries: Vec::new(),
            end: None,
        }
    }

    pub(crate) fn deliveries_of(&self, message: usize) -> impl Iterator<Item = &Delivery> {
        self.deliveries.iter().filter(move |delivery| delivery.message == Some(message))
    }
}
