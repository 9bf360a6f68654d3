//! The simulator uses keys after nodes and stores have forgotten them.

use aft_sim::{Flaw, Options, StoreKind};

use super::CANARY_SEEDS;

/// Anna is missing here, because deletions never leave it.
#[test]
fn a_deleted_key_that_does_not_stay_missing_is_caught_on_every_store() {
    use StoreKind::{DynamoDb, Embedded, Memory, Postgres, Redis, RedisCluster, S3};
    for store in [Memory, Embedded, Postgres, Redis, RedisCluster, DynamoDb, S3] {
        let options = Options { store, flaw: Some(Flaw::StaleLatestVersion), ..Options::default() };
        let is_caught = |seed| {
            let violations = aft_sim::run(seed, &options).violations;
            violations.iter().any(|broken| broken.promise == "what is there can be read")
        };
        assert!((0..CANARY_SEEDS).any(is_caught), "not caught on {store:?}");
    }
}
