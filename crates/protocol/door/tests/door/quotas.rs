//! The limits of a connection hold for all kinds of requests together.

use aft_api::v1::Isolation;
use aft_door::Config;
use aft_node::Refusal;

use crate::driver::{Driver, begin, commit, get, put};

#[test]
fn single_steps_and_whole_requests_share_the_transactions_of_their_connection() {
    let config = Config { connection_transactions_max: 2, ..Config::default() };
    let mut driver = Driver::with(false, config);
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, get(["k"])));
    assert_eq!(driver.start_single(1), Ok(()));
    assert_eq!(driver.start_single(1), Err(Refusal::TooManyOfClient { max: 2 }));
    assert_eq!(driver.start_single(2), Ok(()));
    driver.ask(1, commit(&begun, put(["k"])));
    assert_eq!(driver.start_single(1), Ok(()));
}
