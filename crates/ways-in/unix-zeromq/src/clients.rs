//! Limits the running transactions and waiting requests of each client, so that no client can use up the capacity of
//! all. A client is a connection to the socket `call`, or a reply address.

use aft_core::{AttemptId, Map};
use aft_node::Refusal;
use aft_transport::{ClientId, ReplyTo};

use super::RequestKind;

/// The most requests of one client that may wait for their replies.
const WAITING_MAX: usize = 16_384;

/// What one client uses of its quotas.
#[derive(Debug, Default)]
struct ClientUsage {
    transactions: usize,
    waiting: usize,
}

/// The usage of all clients, and their limits.
#[derive(Debug)]
pub(super) struct ClientQuotas {
    usage: Map<ClientId, ClientUsage>,
    /// The client that started each running transaction.
    txn_owners: Map<AttemptId, ClientId>,
    txn_max: usize,
}

impl ClientQuotas {
    pub(super) fn new(txn_max: usize) -> Self {
        Self { usage: Map::default(), txn_owners: Map::default(), txn_max }
    }

    /// Fails if a client may not make one more request of this kind.
    pub(super) fn check_quota(&self, reply_to: &ReplyTo, kind: RequestKind) -> Result<(), Refusal> {
        let Some(usage) = self.usage.get(&reply_to.client()) else { return Ok(()) };
        if usage.waiting >= WAITING_MAX {
            return Err(Refusal::TooManyWaiting { max: WAITING_MAX });
        }
        if kind == RequestKind::Start && usage.transactions >= self.txn_max {
            return Err(Refusal::TooManyOfClient { max: self.txn_max });
        }
        Ok(())
    }

    /// Counts a request that waits for its reply.
    pub(super) fn request_started(&mut self, reply_to: &ReplyTo) {
        self.usage.entry(reply_to.client()).or_default().waiting += 1;
    }

    /// Counts that a request was answered.
    pub(super) fn request_finished(&mut self, reply_to: &ReplyTo) {
        self.change(&reply_to.client(), |usage| usage.waiting = usage.waiting.saturating_sub(1));
    }

    /// Counts a running transaction of a client.
    pub(super) fn txn_started(&mut self, reply_to: &ReplyTo, attempt: &AttemptId) {
        let client = reply_to.client();
        self.usage.entry(client.clone()).or_default().transactions += 1;
        self.txn_owners.insert(attempt.clone(), client);
    }

    /// Counts that a transaction has ended.
    pub(super) fn txn_ended(&mut self, attempt: &AttemptId) {
        if let Some(client) = self.txn_owners.remove(attempt) {
            self.change(&client, |usage| usage.transactions = usage.transactions.saturating_sub(1));
        }
    }

    /// Changes the usage of a client, and forgets a client that uses nothing.
    fn change(&mut self, client: &ClientId, change: impl FnOnce(&mut ClientUsage)) {
        let Some(usage) = self.usage.get_mut(client) else { return };
        change(usage);
        if usage.transactions == 0 && usage.waiting == 0 {
            self.usage.remove(client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(name: &str) -> ReplyTo {
        ReplyTo::Endpoint(name.to_owned())
    }

    fn attempt(number: usize) -> AttemptId {
        AttemptId::parse(&format!("t{number}")).unwrap()
    }

    #[test]
    fn one_client_does_not_take_all_transactions() {
        let mut clients = ClientQuotas::new(3);
        let (greedy, other) = (client("a"), client("b"));
        (0..3).for_each(|number| clients.txn_started(&greedy, &attempt(number)));
        let refused = clients.check_quota(&greedy, RequestKind::Start);
        assert_eq!(refused, Err(Refusal::TooManyOfClient { max: 3 }));
        assert_eq!(
            clients.check_quota(&greedy, RequestKind::Commit),
            Ok(()),
            "the client can end its transactions"
        );
        assert_eq!(clients.check_quota(&other, RequestKind::Start), Ok(()));
        clients.txn_ended(&attempt(1));
        clients.txn_ended(&attempt(1));
        assert_eq!(clients.check_quota(&greedy, RequestKind::Start), Ok(()));
    }

    #[test]
    fn requests_that_wait_are_bounded_and_nothing_stays_of_a_client_without_any() {
        let mut clients = ClientQuotas::new(3);
        let greedy = client("a");
        (0..WAITING_MAX).for_each(|_| clients.request_started(&greedy));
        let refused = clients.check_quota(&greedy, RequestKind::Get);
        assert_eq!(refused, Err(Refusal::TooManyWaiting { max: WAITING_MAX }));
        clients.txn_started(&greedy, &attempt(0));
        (0..WAITING_MAX).for_each(|_| clients.request_finished(&greedy));
        assert_eq!(clients.check_quota(&greedy, RequestKind::Get), Ok(()));
        clients.txn_ended(&attempt(0));
        assert!(clients.usage.is_empty() && clients.txn_owners.is_empty());
    }
}
