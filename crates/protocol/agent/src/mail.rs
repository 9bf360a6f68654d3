//! Cloudburst's `send` and `recv`. Each message travels through a scheduler, also between two executors of this sidecar.

use aft_api::v1::StepResult;
use aft_calls::executor_reply::Reply;
use aft_calls::{Mail, to_scheduler};
use bytes::Bytes;

use crate::agent::{Agent, OrderId};

pub(crate) const INBOX_MESSAGES_MAX: usize = 10_000;
const INBOX_BYTES_MAX: usize = 64 << 20;

/// The messages that wait for an executor's `recv`.
#[derive(Default)]
pub(crate) struct Inbox {
    messages: Vec<Bytes>,
    bytes: usize,
}

impl Inbox {
    /// A full inbox drops the message.
    fn add(&mut self, body: Bytes) {
        if self.messages.len() < INBOX_MESSAGES_MAX && self.bytes < INBOX_BYTES_MAX {
            self.bytes += body.len();
            self.messages.push(body);
        }
    }
}

impl<R> Agent<R> {
    /// Sends a message of the function in `run`, or of a thread between two functions. Returns the reply to the sender.
    pub(crate) fn send_mail(&mut self, executor: u64, run: Option<OrderId>, mail: Mail) -> Reply {
        let scheduler = run.map(|order| order.scheduler).or_else(|| {
            let named = &self.executors.get(&executor)?.schedulers;
            self.schedulers.heard(named, self.now).next().map(|(number, _)| number)
        });
        let Some(scheduler) = scheduler else {
            return Reply::Refusal("the sidecar reaches no scheduler to send the message".into());
        };
        self.note_side_effect(run);
        self.tell(scheduler, to_scheduler::Message::Mail(mail));
        Reply::Read(StepResult::default())
    }

    pub(crate) fn take_mail(&mut self, scheduler: u32, mail: Mail) {
        for executor in self.executors.values_mut() {
            if executor.name == mail.to && executor.serves(scheduler) {
                executor.inbox.add(mail.body.clone());
            }
        }
    }

    /// Empties the inbox of an executor into a reply.
    pub(crate) fn receive_mail(&mut self, executor: u64) -> Reply {
        let inbox = self.executors.get_mut(&executor).map(|known| std::mem::take(&mut known.inbox));
        Reply::Inbox(aft_calls::Inbox { messages: inbox.unwrap_or_default().messages })
    }
}
