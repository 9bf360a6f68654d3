//! What the clients of the queue saw. All times are those of the run, which no node knows.

use std::time::Duration;

/// The pause of both groups after the first failure of a message.
pub(crate) const PAUSE: Duration = Duration::from_millis(400);
/// The delay of a message that is never due in a run.
pub(crate) const FAR: Duration = Duration::from_secs(300 * 24 * 3_600);

#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) messages: Vec<Message>,
    pub(crate) groups: Vec<Group>,
    /// Number of consumers so far.
    pub(crate) consumers: usize,
    pub(crate) alarm: Alarm,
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

#[derive(Debug)]
pub(crate) struct Message {
    /// Empty for no key.
    pub(crate) key: &'static str,
    /// The message must not come before this time. `None` without a delay.
    pub(crate) due: Option<Duration>,
    /// The commit of its transaction. `Unasked` if the transaction aborts.
    pub(crate) emit: Fate,
    pub(crate) cancel: Fate,
    /// The id that the cancellation names.
    pub(crate) cancelled_id: String,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: &'static str,
    pub(crate) is_shared: bool,
    /// Whether the store has isolation levels. Otherwise the group only gets each message at least once.
    pub(crate) has_guards: bool,
    pub(crate) declared: Span,
    /// In the order in which consumers have got them.
    pub(crate) deliveries: Vec<Delivery>,
    /// How the last consumer has ended: without a message left, or with this reply. `None` if it had no chance.
    pub(crate) end: Option<Result<(), String>>,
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
        Self { name, is_shared, has_guards, declared, deliveries: Vec::new(), end: None }
    }

    pub(crate) fn deliveries_of(&self, message: usize) -> impl Iterator<Item = &Delivery> {
        self.deliveries.iter().filter(move |delivery| delivery.message == Some(message))
    }
}
