//! The isolation level of a transaction. This is the one place that decides what a transaction gets if it names none.

use crate::failure::{invalid, refused};
use crate::steps::Step;
use crate::task::Shared;
use aft_api::v1::{self, Failure};
use aft_node::{Demands, Isolation, Refusal};
use aft_storage::GuardSupport;

/// What is known of the level of a transaction.
#[derive(Clone, Copy)]
pub(crate) struct Level {
    /// The highest level that a request has named, or that a step needs. Only this one is remembered, so that a later request
    /// can still name a level below the default.
    pub(crate) asked: Isolation,
    /// A request has named a level. One that a step has raised does not count.
    pub(crate) is_named: bool,
    default: Isolation,
}

impl Level {
    /// The level of one request.
    pub(crate) fn of(named: Option<i32>, steps: &[Step], shared: &Shared) -> Result<Self, Failure> {
        let named = named.map(parse).transpose()?;
        let asked = named.unwrap_or_default().max(Step::isolation_of(steps, &shared.node));
        let default = match shared.node.guards {
            GuardSupport::Nothing(why) if asked > Isolation::ReadAtomic => {
                return Err(refused(&Refusal::NotGuarded(why)));
            }
            // The operator has chosen a store without levels, or the sidecar would not have started.
            GuardSupport::Nothing(_) => Isolation::ReadAtomic,
            _ => shared.config.default_isolation,
        };
        Ok(Self { asked, is_named: named.is_some(), default })
    }

    /// Adds what the earlier requests and functions of the transaction have asked for.
    pub(crate) fn with(self, earlier: &Demands) -> Self {
        let asked = self.asked.max(earlier.isolation);
        Self { asked, is_named: self.is_named || earlier.names_level, ..self }
    }

    /// The level at which the transaction runs and commits.
    pub(crate) fn in_force(self) -> Isolation {
        if self.is_named { self.asked } else { self.asked.max(self.default) }
    }

    /// What later requests must know.
    pub(crate) fn demands(self) -> Demands {
        Demands { isolation: self.asked, names_level: self.is_named, ..Demands::default() }
    }
}

fn parse(named: i32) -> Result<Isolation, Failure> {
    match v1::Isolation::try_from(named) {
        Ok(v1::Isolation::ReadAtomic) => Ok(Isolation::ReadAtomic),
        Ok(v1::Isolation::UpdateAtomic) => Ok(Isolation::UpdateAtomic),
        Ok(v1::Isolation::Serializable) => Ok(Isolation::Serializable),
        Err(_) => Err(invalid("isolation", format!("there is no isolation level {named}"))),
    }
}

/// A level as replies name it. The default has no name, and gives at least update-atomic.
pub(crate) fn in_reply(isolation: Isolation) -> v1::Isolation {
    match isolation {
        Isolation::ReadAtomic => v1::Isolation::ReadAtomic,
        Isolation::UpdateAtomic | Isolation::SerializableIfWriting => v1::Isolation::UpdateAtomic,
        Isolation::Serializable => v1::Isolation::Serializable,
    }
}
