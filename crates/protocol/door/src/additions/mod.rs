//! Additions: amounts that are added at the commit, to the newest value. ALGORITHM.md has the argument in "Additions".
//!
//! - `pending` keeps the additions of running attempts, and shows their sums to the attempts' own reads.
//! - `commit` turns them into writes, and `precedence` keeps a slow commit from starving.

mod commit;
mod pending;
mod precedence;

use bytes::Bytes;
use dashu_int::IBig;

use crate::counter::Amount;
use crate::failure::invalid;
use crate::lifetime;
use aft_api::ErrorCode;
use aft_api::v1::{self, Failure, Warning};
use aft_core::{Key, Timestamp, abbreviated};
use aft_node::{Lifetime, NewValue, ReadValue};

pub(crate) use commit::{Deferred, apply_now, commit, give_up};
pub(crate) use pending::{Additions, Overlay, inherit};

/// The reason of the failure for a sum outside of its bounds.
pub(crate) const OUT_OF_RANGE: &str = "out_of_range";

/// What one or more steps add to a key.
#[derive(Debug, Clone)]
pub(crate) struct Addition {
    pub(crate) amount: IBig,
    at_least: Option<IBig>,
    at_most: Option<IBig>,
    lifetime: Lifetime,
    keeps_lifetime: bool,
}

impl Addition {
    /// Checks the step of a request.
    pub(crate) fn of_step(step: &v1::Accumulate) -> Result<Self, Failure> {
        let addition = Self::of(step).map_err(|failure| failure.about(&step.key))?;
        if addition.at_most.is_some() && addition.at_least > addition.at_most {
            let why = "at_least is greater than at_most, so no sum could commit";
            return Err(invalid("bounds", why).about(&step.key));
        }
        Ok(addition)
    }

    pub(crate) fn of(message: &v1::Accumulate) -> Result<Self, Failure> {
        let bound = |text: &str| match text {
            "" => Ok(None),
            _ => Amount::parse(text).map(|bound| Some(bound.0)).map_err(|_| {
                invalid("bounds", format!("the bound {:?} is no whole number", abbreviated(text)))
            }),
        };
        let lifetime = lifetime(message.ttl_ms, message.expires_ms, false);
        Ok(Self {
            amount: Amount::parse(&message.amount)?.0,
            at_least: bound(&message.at_least)?,
            at_most: bound(&message.at_most)?,
            lifetime: lifetime.map_err(|why| invalid("lifetime", why))?,
            keeps_lifetime: message.keep_ttl,
        })
    }

    pub(crate) fn message(&self, key: &Key) -> v1::Accumulate {
        let text = |bound: &Option<IBig>| bound.as_ref().map(IBig::to_string).unwrap_or_default();
        let mut message = v1::Accumulate {
            key: key.to_string(),
            amount: self.amount.to_string(),
            keep_ttl: self.keeps_lifetime,
            at_least: text(&self.at_least),
            at_most: text(&self.at_most),
            ..v1::Accumulate::default()
        };
        match self.lifetime {
            Lifetime::For(time) => message.ttl_ms = time.as_millis().try_into().unwrap_or(u64::MAX),
            Lifetime::Until(end) => message.expires_ms = end.0 / 1_000_000,
            Lifetime::Unlimited | Lifetime::Ended => {}
        }
        message
    }

    /// This addition together with an earlier one. The tightest bounds count.
    pub(crate) fn after(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        Self {
            amount: earlier.amount + self.amount,
            at_least: earlier.at_least.max(self.at_least),
            at_most: earlier.at_most.into_iter().chain(self.at_most).min(),
            // The earlier addition has given the key a value, whose lifetime this one may keep.
            lifetime: if self.keeps_lifetime { earlier.lifetime } else { self.lifetime },
            keeps_lifetime: self.keeps_lifetime && earlier.keeps_lifetime,
        }
    }

    /// What is left when an increment has written the sum.
    pub(crate) fn only_bounds(self) -> Option<Self> {
        let has_bounds = self.at_least.is_some() || self.at_most.is_some();
        has_bounds.then_some(Self { amount: IBig::ZERO, keeps_lifetime: true, ..self })
    }

    fn lifetime_after(&self, before: &ReadValue) -> Lifetime {
        match before.expires {
            _ if !self.keeps_lifetime || before.value.is_none() => self.lifetime,
            Timestamp::NEVER => Lifetime::Unlimited,
            end => Lifetime::Until(end),
        }
    }

    fn sum(&self, key: &Key, before: &ReadValue) -> Result<Bytes, Failure> {
        Amount(self.amount.clone()).added_to(key, before.value.as_deref()).map(Bytes::from)
    }

    /// The last function may have no right to read the key, so these words do not tell the number.
    fn violation(&self, number: &IBig) -> Option<String> {
        match (&self.at_least, &self.at_most) {
            (Some(least), _) if number < least => Some(format!("fall below {least}")),
            (_, Some(most)) if number > most => Some(format!("rise above {most}")),
            _ => None,
        }
    }

    /// A put replaces the bounds. If its number lies outside of them, the program has probably relied on them.
    fn warning_of_put(&self, key: &Key, value: &[u8]) -> Option<Warning> {
        let violation = self.violation(&crate::counter::number(value)?)?;
        let key = abbreviated(key.as_str()).to_string();
        let detail = format!(
            "a put or an update lets the value of {key:?} {}, and replaces that bound of an earlier addition: use add or \
             increment, which keep it",
            abbreviated(&violation)
        );
        Some(Warning { reason: "bounds_replaced".to_owned(), detail, key })
    }

    /// The value that a commit may store.
    fn bounded_sum(&self, key: &Key, before: &ReadValue) -> Result<NewValue, Failure> {
        let value = self.sum(key, before)?;
        let sum = crate::counter::number(&value).unwrap_or_default();
        let Some(violation) = self.violation(&sum) else {
            return Ok(NewValue { value, lifetime: self.lifetime_after(before) });
        };
        let why = format!(
            "the value of {:?} would {}; the transaction was not committed",
            abbreviated(key.as_str()),
            abbreviated(&violation)
        );
        Err(Failure::new(ErrorCode::PreconditionFailed, OUT_OF_RANGE, why).about(key.as_str()))
    }
}
