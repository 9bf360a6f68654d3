//! Facts about Anna's protocol that both tiers use: port numbers and limits.

/// Port of the first routing thread, for `KeyAddressRequest`s. Further threads use the next ports.
pub const ROUTING_PORT: u16 = 6450;
/// Port of the first storage thread, for `KeyRequest`s. Further threads use the next ports.
pub const STORAGE_PORT: u16 = 6200;
/// Port at which the first storage thread receives gossip of other servers. Further threads use the next ports.
pub const GOSSIP_PORT: u16 = 6250;
/// Port at which a server learns that another server has started.
pub const JOIN_PORT: u16 = 6000;
/// Largest number of routing threads. The ports after theirs belong to clients.
pub const ROUTING_THREADS_MAX: usize = 10;
/// Largest number of storage threads. The ports after theirs are for gossip.
pub const STORAGE_THREADS_MAX: usize = 50;
/// Longest key that a server stores, in bytes.
pub(super) const KEY_BYTES_MAX: usize = 65_535;
