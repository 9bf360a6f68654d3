//! Counts what the transactions of this node still keep for requests.

use super::Transactions;

impl Transactions {
    /// The tables that should be empty when no request runs, each with its number of entries.
    pub(crate) fn retained_entries(&self) -> Vec<(&'static str, usize)> {
        vec![
            ("attempts", self.attempts.running.len()),
            ("transaction ids with attempts", self.attempts.running.ids()),
            ("attempts in epochs", self.attempts.running.epochs.attempts()),
            ("buffered bytes", self.attempts.running.buffered_bytes()),
            ("requests to other nodes", self.peer_calls.len()),
            ("migration requests", self.peer_calls.hand_overs()),
            ("keys of commits in flight", self.in_flight_writes.len()),
            ("chains", self.chains.len()),
            ("precedences, and commits that wait for them", self.precedences.len()),
            ("probe rounds", self.probe_rounds.len()),
            ("commit requests of other nodes", self.peer_requests.len()),
            ("senders of these commit requests", self.peer_questions.len()),
        ]
    }
}
