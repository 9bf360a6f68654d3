//! Single steps: the requests of the original AFT and of the first releases.
//!
//! Each one is already an event of the node, so it needs no task. The door counts it against the limits of its connection,
//! and ends content types with their values, as it does for all other requests.

use aft_node::{ClientReply, Event, Node, Now, Refusal, RequestId};

use super::Door;
use crate::content_types;

/// A single step that waits for the node.
pub(super) struct Waiting {
    connection: u64,
    /// Of a put: the number of the client's own writes. The door may have added others.
    own_writes: Option<usize>,
}

impl Door {
    /// Takes a single step, and returns the event that the driver must hand to the node. The event has the id `request_id`,
    /// and its answer goes to [`single_step_answered`](Self::single_step_answered).
    ///
    /// # Errors
    /// The limit that the connection has reached.
    pub fn single_step(
        &mut self,
        now: Now,
        node: &Node,
        connection: u64,
        request_id: RequestId,
        mut event: Event,
    ) -> Result<Event, Refusal> {
        self.check_quota(connection, matches!(event, Event::Start { .. }))?;
        self.change_usage(connection, |usage| usage.requests += 1);
        let mut own_writes = None;
        if let Event::Put { txn, writes, .. } = &mut event {
            own_writes = Some(writes.len());
            content_types::end_with_values(now, node, txn.as_ref(), writes);
        }
        self.single_steps.insert(request_id, Waiting { connection, own_writes });
        Ok(event)
    }

    /// Takes the node's answer to a single step, and returns the answer for the client.
    pub fn single_step_answered(
        &mut self,
        request_id: RequestId,
        mut answer: ClientReply,
    ) -> ClientReply {
        let Some(Waiting { connection, own_writes }) = self.single_steps.remove(&request_id) else {
            return answer;
        };
        self.change_usage(connection, |usage| usage.requests -= 1);
        match &mut answer {
            ClientReply::Started(attempt) => {
                self.attempts.entry(attempt.clone()).or_default().connection = Some(connection);
                self.change_usage(connection, |usage| usage.transactions += 1);
            }
            ClientReply::Written(results) | ClientReply::Autocommitted { results, .. } => {
                results.truncate(own_writes.unwrap_or(usize::MAX));
            }
            _ => {}
        }
        answer
    }
}
