//! The session of a client: the commits that each of its later transactions must see, on whichever node it runs.
//!
//! The session names its latest commits one by one, so that a node can fetch them at once. One cumulative token stands
//! for all earlier commits of an incarnation. So the session is bounded.

use std::collections::VecDeque;
use std::time::Duration;

use aft_api::v1::SessionTimes;
use tokio::time::Instant;

use crate::SessionToken;

/// The most commits that the session names one by one.
const RECENT_MAX: usize = 8;
/// After this time, gossip or a log scan has brought a commit to all nodes, so a cumulative token costs no wait.
const RECENT_FOR: Duration = Duration::from_secs(2);
/// The most incarnations with a cumulative token. The one that has been unused longest is left out.
const INCARNATIONS_MAX: usize = 8;
/// The most commits whose timestamps the session tells.
const TIMES_MAX: usize = 256;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The latest commits with the times of their replies, oldest first.
    recent: VecDeque<(SessionToken, Instant)>,
    earlier: VecDeque<Earlier>,
    times: SessionTimes,
    /// Counts the commits, so that a step can tell whether there are new ones.
    pub(crate) changes: u64,
}

/// The commits of an incarnation up to a number.
#[derive(Debug)]
struct Earlier {
    incarnation: String,
    number: u64,
    token: SessionToken,
}

impl Session {
    pub(crate) fn add(&mut self, commit: &SessionToken) {
        if !commit.wrote_nothing() && self.recent.iter().all(|(known, _)| known != commit) {
            self.recent.push_back((commit.clone(), Instant::now()));
            self.changes += 1;
            self.shorten();
            if let Some(time_ns) = commit.timestamp() {
                self.add_time(time_ns);
            }
        }
    }

    /// Lets the sidecar tell this client's commits from the others behind a cumulative token.
    pub(crate) fn times(&self) -> SessionTimes {
        self.times.clone()
    }

    fn add_time(&mut self, time_ns: u64) {
        let SessionTimes { latest_ns, others_up_to_ns } = &mut self.times;
        if !latest_ns.contains(&time_ns) {
            latest_ns.push(time_ns);
        }
        if latest_ns.len() > TIMES_MAX {
            *others_up_to_ns = latest_ns.remove(0).max(*others_up_to_ns);
        }
    }

    /// The tokens for a start.
    pub(crate) fn tokens(&mut self) -> impl Iterator<Item = &SessionToken> {
        self.shorten();
        let earlier = self.earlier.iter().map(|earlier| &earlier.token);
        self.recent.iter().map(|(token, _)| token).chain(earlier)
    }

    fn shorten(&mut self) {
        while let Some((oldest, at)) = self.recent.front().cloned()
            && (self.recent.len() > RECENT_MAX || at.elapsed() > RECENT_FOR)
        {
            self.recent.pop_front();
            self.add_to_earlier(&oldest);
        }
    }

    fn add_to_earlier(&mut self, commit: &SessionToken) {
        let Some(((incarnation, number), token)) = commit.place().zip(commit.cumulative()) else {
            return;
        };
        // Replies to parallel requests come in any order.
        self.earlier.retain(|known| known.incarnation != incarnation || known.number > number);
        if self.earlier.iter().all(|known| known.incarnation != incarnation) {
            self.earlier.push_back(Earlier { incarnation, number, token });
        }
        if self.earlier.len() > INCARNATIONS_MAX {
            self.earlier.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use aft_wire::CommitToken;
    use prost::Message;

    use super::*;

    fn commit(incarnation: u64, number: u64) -> SessionToken {
        let (id, node) = (format!("t{number}.0"), "10.0.0.7".to_owned());
        let incarnation = incarnation.to_string();
        let token = CommitToken { id, node, incarnation, number, timestamp: 1_000 + number };
        SessionToken::of(&token.encode_to_vec().into()).unwrap()
    }

    #[test]
    fn one_token_stands_for_all_earlier_commits_of_an_incarnation() {
        let mut session = Session::default();
        [100, 99].into_iter().chain(1..=50).for_each(|number| session.add(&commit(1, number)));
        let tokens: Vec<_> = session.tokens().cloned().collect();
        assert!(tokens.len() <= RECENT_MAX + 1, "{}", tokens.len());
        assert_eq!(tokens.last(), commit(1, 100).cumulative().as_ref());
    }

    #[test]
    fn the_times_cover_each_commit() {
        let mut session = Session::default();
        (1..=1_000).for_each(|number| session.add(&commit(1, number)));
        let SessionTimes { latest_ns, others_up_to_ns } = session.times();
        assert_eq!(latest_ns, Vec::from_iter(others_up_to_ns + 1..=2_000));
        assert_eq!(latest_ns.len(), TIMES_MAX);
    }

    #[test]
    fn a_session_over_many_restarts_is_bounded() {
        let mut session = Session::default();
        (0..1_000).for_each(|incarnation| session.add(&commit(incarnation, 1)));
        assert!(session.tokens().count() <= RECENT_MAX + INCARNATIONS_MAX);
    }
}
