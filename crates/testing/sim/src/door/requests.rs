//! The requests of the door's clients.

use aft_api::v1::step::Step as Kind;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Once, Step, TransactRequest, Versions};

use super::record::{COUNTER, Change, REGISTER, TOPIC, own_key, second_key};

pub(super) fn with_steps(steps: impl IntoIterator<Item = Kind>) -> TransactRequest {
    let steps = steps.into_iter().map(|step| Step { step: Some(step) }).collect();
    TransactRequest { steps, ..TransactRequest::default() }
}

pub(super) fn get(keys: impl IntoIterator<Item = String>) -> Kind {
    Kind::Get(v1::Get { keys: keys.into_iter().collect(), ..v1::Get::default() })
}

pub(super) fn add(amount: &str) -> Kind {
    Kind::Add(v1::Add { key: COUNTER.to_owned(), amount: amount.to_owned(), ..v1::Add::default() })
}

/// A request about an id, without an attempt.
pub(super) fn about(once: Once, end: End) -> TransactRequest {
    TransactRequest { once: Some(once), end: Some(end), ..TransactRequest::default() }
}

pub(super) fn put(key: String, number: usize) -> Kind {
    let change = v1::Change { key, value: number.to_string().into(), ..v1::Change::default() };
    Kind::Put(v1::Put { changes: vec![change] })
}

/// The steps of the try with this number.
pub(super) fn steps_of(number: usize, change: Change) -> Vec<Kind> {
    let own = put(own_key(number), number);
    match change {
        Change::Put => vec![own, put(second_key(number), number)],
        Change::Add { place, is_bare } => {
            let add = add(&format!("1{}", "0".repeat(place)));
            if is_bare { vec![add] } else { vec![add, own] }
        }
        Change::Swap { expected } => {
            let one_of = expected.map(|version| Versions { versions: vec![version], any: false });
            let none_of = expected.is_none().then(|| Versions { versions: Vec::new(), any: true });
            let check = v1::Check { key: REGISTER.to_owned(), one_of, none_of };
            vec![own, Kind::Check(check), put(REGISTER.to_owned(), number)]
        }
        Change::Emit => {
            let emit = v1::Emit {
                topic: TOPIC.to_owned(),
                payload: number.to_string().into(),
                ..Default::default()
            };
            vec![Kind::Emit(emit), own]
        }
    }
}
