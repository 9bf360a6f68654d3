//! Servers that tests start, and proxies between a client and a server.

pub mod anna;
#[cfg(any(feature = "postgres", feature = "dynamodb", feature = "s3"))]
pub mod commits;
#[cfg(feature = "dynamodb")]
pub mod fake_dynamo;
#[cfg(feature = "s3")]
pub mod fake_s3;
#[cfg(any(feature = "dynamodb", feature = "s3"))]
pub mod http_proxy;
#[cfg(any(feature = "dynamodb", feature = "s3"))]
pub mod ministack;
#[cfg(any(feature = "redis", feature = "dynamodb", feature = "s3"))]
pub mod original;
pub mod pause;
#[cfg(any(feature = "redis", feature = "postgres", feature = "dynamodb", feature = "s3"))]
mod ports;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod processes;
#[cfg(any(feature = "redis", feature = "postgres"))]
pub mod proxy;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg(feature = "redis")]
pub mod redis_faults;
pub mod sidecar;

/// The date in the answers of the fake servers. [`DATE_NS`] is the same in nanoseconds since the Unix epoch.
pub const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
pub const DATE_NS: u64 = 784_111_777_000_000_000;

/// Whether a clock shows a time of at most one minute after [`DATE`].
pub fn is_about_then(wall_ns: Option<u64>) -> bool {
    wall_ns.is_some_and(|shown| (DATE_NS..DATE_NS + 60_000_000_000).contains(&shown))
}

/// A test that pairs each request with each answer runs one pair in this number. `scripts/test --all` sets it.
#[cfg(any(feature = "dynamodb", feature = "s3"))]
pub fn one_pair_in() -> usize {
    let every = std::env::var("AFT_TEST_EVERY").map_or(Ok(1), |text| text.parse());
    every.ok().filter(|every| *every > 0).expect("AFT_TEST_EVERY is a number from 1")
}
