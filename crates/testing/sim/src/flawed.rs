//! Flaws in what reaches a node: the messages about grace periods, lost gossip, and the requests of clients.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Flaw;
use super::history::OperationKind;
use super::world::{SimEvent, World};
use aft_core::{AttemptId, Key};
use aft_node::{
    ClientReply, Effect, Event, GossipBatch, GraceReply, Isolation, Origin, PeerMessage,
};

/// Interval between two messages in the name of a dead node.
const HAUNTS_EACH: Duration = Duration::from_secs(1);

/// The attempts that run on each node, and the attempts that were on several nodes.
#[derive(Default)]
pub(super) struct Migrations {
    running: BTreeSet<(usize, AttemptId)>,
    migrated: BTreeSet<AttemptId>,
}

impl World<'_> {
    /// Notes where attempts run, if the flaw of this run uses that information.
    pub(super) fn note_migrations(&mut self, site: usize, effect: &Effect) {
        if self.options.flaw != Some(Flaw::Oblivious) {
            return;
        }
        let migrations = &mut self.migrations;
        match effect {
            Effect::Reply { answer: ClientReply::Started(id), .. } => {
                migrations.running.insert((site, id.clone()));
            }
            Effect::Ended { attempt, .. } => {
                migrations.running.remove(&(site, attempt.clone()));
            }
            Effect::Send { to, message: PeerMessage::MigrationReply(handed) }
                if handed.view.is_ok() =>
            {
                migrations.migrated.insert(handed.attempt.clone());
                if let Some(to) = self.sites.iter().position(|site| site.address == *to) {
                    migrations.running.insert((to, handed.attempt.clone()));
                }
            }
            _ => {}
        }
    }

    /// Whether attempts run on this node, and all of them were on other nodes, too.
    fn runs_migrated_only(&self, site: usize) -> bool {
        let mut running = self.migrations.running.iter().filter(|(at, _)| *at == site).peekable();
        running.peek().is_some() && running.all(|(_, id)| self.migrations.migrated.contains(id))
    }

    /// Changes a message about grace periods as the flaw requires. `None` means that the message was answered
    /// or lost.
    pub(super) fn spoil_grace(
        &mut self,
        from: usize,
        to: usize,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        let answers = match self.options.flaw {
            Some(Flaw::Hasty) => true,
            Some(Flaw::Oblivious) => self.runs_migrated_only(to),
            _ => false,
        };
        match &message {
            PeerMessage::GraceRequest(request) if answers => {
                let answer = GraceReply {
                    node: self.sites[to].address.clone(),
                    incarnation: request.asker.incarnation.clone(),
                    number: request.number,
                };
                self.deliver(from, PeerMessage::GraceReply(answer));
                None
            }
            PeerMessage::GraceReply(_) if self.options.flaw == Some(Flaw::Hoarding) => None,
            _ => Some(message),
        }
    }

    /// Whether the flaw answers this read outside of its transaction. The client is shown that the key is missing, and the node
    /// keeps only the client's second read of the key.
    pub(super) fn forgets_missing(&self, attempt_index: usize, key: &Key) -> bool {
        self.options.flaw == Some(Flaw::ForgetsMissing)
            && self.history.attempts[attempt_index].operations.is_empty()
            && !self.newest.contains_key(key)
    }

    /// The level that reaches the node when the client asks for a commit at `level`.
    pub(super) fn spoil_level(&self, attempt_index: usize, level: Isolation) -> Isolation {
        if (self.options.flaw, level) == (Some(Flaw::WeakDefault), Isolation::SerializableIfWriting)
        {
            return Isolation::UpdateAtomic;
        }
        let mut operations = self.history.attempts[attempt_index].operations.iter();
        let spoils = self.options.flaw == Some(Flaw::UnguardedBranches)
            && operations.any(|operation| matches!(operation.what, OperationKind::Continue { .. }));
        if spoils { Isolation::ReadAtomic } else { level }
    }

    /// The network has lost a message. With the flaw `Deaf`, a batch of gossip arrives without its commits.
    pub(super) fn spoil_loss(&mut self, to: usize, message: PeerMessage) {
        if self.options.flaw == Some(Flaw::Deaf)
            && let PeerMessage::Commits(mut batch) = message
        {
            let lost = batch.commits.drain(..).map(|lost| (to, lost.version.clone()));
            self.network.unheard.extend(lost);
            self.deliver(to, PeerMessage::Commits(batch));
        }
    }

    /// Takes the commits that a node has not heard, but takes for heard, out of what the node reads in the log. `None`:
    /// the flaw keeps the whole event from the node.
    pub(super) fn spoil_log(&self, site: usize, mut event: Event) -> Option<Event> {
        if self.options.flaw == Some(Flaw::KeepsHistory)
            && matches!(event, Event::StoreFailedOver | Event::LogSkipped)
        {
            return None;
        }
        self.spoil_horizon(&mut event);
        if self.options.flaw == Some(Flaw::Deaf)
            && let Event::CommitsInLog(commits) = &mut event
        {
            commits
                .retain(|commit| !self.network.unheard.contains(&(site, commit.version.clone())));
        }
        Some(event)
    }

    /// Sends all nodes a heartbeat in the name of a dead node.
    pub(super) fn haunt(&mut self, dead: usize) {
        let incarnation = self.incarnation(dead).to_string().into();
        let origin = Origin { node: self.address(dead), incarnation };
        let commits = Vec::new();
        let nothing =
            GossipBatch { origin, first: 1, last: 0, wall_ns: 0, commits, values: Vec::new() };
        for site in (0..self.sites.len()).filter(|site| *site != dead) {
            self.deliver(site, PeerMessage::Commits(nothing.clone()));
        }
        self.schedule(HAUNTS_EACH, SimEvent::Haunt { site: dead });
    }
}
