//! Clients that stay on one node with each transaction, and may change the node between two transactions.

use std::collections::VecDeque;
use std::time::Duration;

use super::rereads::Step;
use super::session::Session;
use super::{Actor, Outstanding, RequestResult, record};
use crate::world::{SimEvent, World};
use aft_core::AttemptId;

/// A client with one session and one request at a time.
pub(super) struct Client {
    pub(super) session: Session,
    pub(super) outstanding: Option<Outstanding>,
    /// The node that the client uses.
    site: usize,
    /// Index in the history of the attempt that the client works on.
    attempt: Option<usize>,
    state: ClientState,
    /// The remaining steps, if the attempt begins with a script.
    script: Option<VecDeque<Step>>,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum ClientState {
    #[default]
    Working,
    /// The client has asked for the commit and does not know the outcome.
    InDoubt,
    /// The attempt has ended.
    Over,
}

impl Client {
    pub(super) fn new(site: usize) -> Self {
        Self {
            session: Session::default(),
            outstanding: None,
            site,
            attempt: None,
            state: ClientState::Working,
            script: None,
        }
    }

    pub(super) fn next(world: &mut World<'_>, me: usize) {
        match world.clients.clients[me].attempt {
            None => Self::begin(world, me),
            Some(attempt_index) => Self::go_on(world, me, attempt_index),
        }
    }

    fn begin(world: &mut World<'_>, me: usize) {
        if world.options.nodes > 1 && world.rng.u32(0..100) < 30 {
            world.clients.clients[me].site = world.any_site();
        }
        let (actor, site) = (Actor::Client(me), world.clients.clients[me].site);
        match world.rng.u32(0..100) {
            0..65 => world.ask_start(actor, site, None),
            65..84 => {
                let id = world.clients.shared_id();
                world.ask_start(actor, site, id);
            }
            dice => {
                let (expects, _) = world.clients.expects(actor, site, false);
                let attempt_index = record(world, None, site, expects);
                if dice < 86 {
                    world.ask_scan(actor, site, attempt_index, None);
                } else if dice < 92 {
                    let keys = world.some_keys();
                    world.ask_get(actor, site, attempt_index, None, keys);
                } else {
                    world.ask_put(actor, site, attempt_index, None);
                }
            }
        }
    }

    fn go_on(world: &mut World<'_>, me: usize, attempt_index: usize) {
        let Some(id) = world.name_of(attempt_index) else { return };
        let Self { site, state, .. } = world.clients.clients[me];
        let actor = Actor::Client(me);
        let dice = world.rng.u32(0..100);
        match state {
            ClientState::Working if world.clients.clients[me].script.is_some() => {
                Self::follow_script(world, me, attempt_index, id);
            }
            ClientState::Working => match dice {
                0..8 => {
                    world.ask_scan(actor, site, attempt_index, Some(id));
                }
                8..45 => {
                    let keys = world.some_keys();
                    world.ask_get(actor, site, attempt_index, Some(id), keys);
                }
                45..78 => world.ask_put(actor, site, attempt_index, Some(id)),
                78..92 => Self::ask_commit(world, me, attempt_index, id),
                92..95 => {
                    world.clients.clients[me].state = ClientState::InDoubt;
                    let site = Self::here_or_elsewhere(world, me);
                    world.ask_abort(actor, site, attempt_index, id);
                }
                95..98 => Self::leave(world, me),
                // The client waits for longer than a transaction may be idle.
                _ => world.schedule(Duration::from_secs(3), SimEvent::Step(actor)),
            },
            ClientState::InDoubt if dice < 75 => Self::ask_commit(world, me, attempt_index, id),
            ClientState::Over if dice < 12 => Self::ask_commit(world, me, attempt_index, id),
            ClientState::InDoubt if dice < 92 => Self::retry(world, me, &id),
            ClientState::Over if dice < 30 => Self::retry(world, me, &id),
            ClientState::InDoubt | ClientState::Over => Self::leave(world, me),
        }
    }

    /// Takes the next step of the script. After the last step, the client mostly commits.
    fn follow_script(world: &mut World<'_>, me: usize, attempt_index: usize, id: AttemptId) {
        let client = &mut world.clients.clients[me];
        let site = client.site;
        if let Some(step) = client.script.as_mut().and_then(VecDeque::pop_front) {
            return world.follow_script(Actor::Client(me), site, attempt_index, id, step);
        }
        client.script = None;
        if world.rng.u32(0..100) < 75 {
            Self::ask_commit(world, me, attempt_index, id);
        } else {
            Self::go_on(world, me, attempt_index);
        }
    }

    fn ask_commit(world: &mut World<'_>, me: usize, attempt_index: usize, id: AttemptId) {
        let is_first = world.clients.clients[me].state == ClientState::Working;
        world.clients.clients[me].state = ClientState::InDoubt;
        let here = world.clients.clients[me].site;
        let site = if is_first { here } else { Self::here_or_elsewhere(world, me) };
        world.ask_commit(Actor::Client(me), site, attempt_index, id, Vec::new());
    }

    /// Retries the same transaction id, perhaps on another node.
    fn retry(world: &mut World<'_>, me: usize, id: &AttemptId) {
        world.clients.clients[me].site = Self::here_or_elsewhere(world, me);
        let site = world.clients.clients[me].site;
        world.ask_start(Actor::Client(me), site, Some(id.transaction_id()));
    }

    fn here_or_elsewhere(world: &mut World<'_>, me: usize) -> usize {
        if world.options.nodes > 1 && world.rng.u32(0..100) < 25 {
            return world.any_site();
        }
        world.clients.clients[me].site
    }

    fn leave(world: &mut World<'_>, me: usize) {
        world.clients.clients[me].attempt = None;
        world.schedule(Duration::from_millis(1), SimEvent::Step(Actor::Client(me)));
    }

    pub(super) fn on_result(world: &mut World<'_>, me: usize, result: RequestResult) {
        let client = &mut world.clients.clients[me];
        match result {
            RequestResult::Started(attempt_index) => {
                client.attempt = Some(attempt_index);
                client.state = ClientState::Working;
                let target = world.draw_target(attempt_index);
                world.clients.clients[me].script = target.map(|target| world.script(target));
            }
            RequestResult::NotStarted => client.attempt = None,
            RequestResult::Over => client.state = ClientState::Over,
            RequestResult::Done | RequestResult::Unclear => {}
        }
    }
}
