//! The name of a function, and which promises follow from it.

use crate::failure::invalid;
use crate::plan::{End, Plan, Target};
use aft_api::v1::{self, Culprit, Failure};

const NAME_BYTES_MAX: usize = 200;

/// Who has written a function. Of two runs that overlap, the greater kind decides what follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A part of a plan or of a call of Cloudburst that needs no name, such as its first step, a merge or its commit.
    Unnamed,
    /// The call of a plan, which can run its functions again in a row.
    Planned,
    Named,
}

impl Kind {
    pub(super) fn of(role: Option<&v1::Function>) -> Self {
        match role {
            Some(role) if role.call > 0 => Self::Planned,
            Some(role) if !role.name.is_empty() => Self::Named,
            _ => Self::Unnamed,
        }
    }
}

/// Names a function in a message.
pub(super) fn label(role: Option<&v1::Function>) -> String {
    match (Kind::of(role), role) {
        (Kind::Planned, Some(role)) => format!("call {} of {:?}", role.call, role.name),
        (Kind::Named, Some(role)) => format!("the step {:?}", role.name),
        _ => "a step without a name".to_owned(),
    }
}

pub(super) fn culprit(role: Option<&v1::Function>) -> Culprit {
    role.map(|role| Culprit { name: role.name.clone(), call: role.call }).unwrap_or_default()
}

/// Refuses a `function` that the request cannot obey.
pub(crate) fn check_role(plan: &Plan) -> Result<(), Failure> {
    let Some(role) = plan.role.as_deref() else { return Ok(()) };
    let bytes = role.name.len();
    if bytes > NAME_BYTES_MAX {
        let why =
            format!("the name of the step has {bytes} bytes, at most {NAME_BYTES_MAX} are allowed");
        return Err(invalid("name", why));
    }
    let lacks_transaction = plan.resume.is_none() && plan.once.id.is_none();
    match (&plan.target, &plan.end) {
        // Its token may have been lost on the way. A new transaction would then commit half of the work.
        (Target::New(_), _) if lacks_transaction && Kind::of(Some(role)) == Kind::Named => {
            let step = label(Some(role));
            Err(invalid(
                "token",
                format!(
                    "{step} needs the token of the step before it, or an id if it is the first one"
                ),
            ))
        }
        (Target::New(_) | Target::Resumed, _) | (Target::Running { .. }, End::Abort { .. }) => {
            Ok(())
        }
        _ => Err(invalid("request", "function needs begin, resume or abort")),
    }
}
