//! Wakes a thread that sleeps in poll, from any other thread. Needs no system call if the thread is awake.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};

/// An event descriptor, and a flag that says whether the owner may be asleep.
///
/// The owner calls [`may_sleep`](Self::may_sleep), checks once more for work, and only then sleeps. Other threads hand
/// in their work before they call [`wake`](Self::wake). So the owner either sees the work or is woken.
#[derive(Debug)]
pub struct Wake {
    descriptor: OwnedFd,
    asleep: AtomicBool,
    /// Set if the owner sleeps in a runtime. The runtime's own tasks then wake the owner without a system call.
    in_runtime: Mutex<Option<Waker>>,
    is_woken: AtomicBool,
}

impl Wake {
    pub(super) fn new() -> std::io::Result<Self> {
        let descriptor = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let (asleep, in_runtime, is_woken) = Default::default();
        Ok(Self { descriptor, asleep, in_runtime, is_woken })
    }

    /// The owner is about to sleep. From now on [`wake`](Self::wake) signals the descriptor.
    pub fn may_sleep(&self) {
        self.asleep.store(true, Ordering::SeqCst);
    }

    /// The owner has woken and will check for work again before it sleeps.
    pub fn is_awake(&self) {
        self.asleep.store(false, Ordering::SeqCst);
    }

    /// Wakes the owner if it may be asleep.
    pub fn wake(&self) {
        if !self.asleep.swap(false, Ordering::SeqCst) {
            return;
        }
        match &*self.in_runtime.lock() {
            Some(owner) => {
                self.is_woken.store(true, Ordering::SeqCst);
                owner.wake_by_ref();
            }
            // If the write fails, the counter is full or the call was interrupted. The descriptor is readable then, and
            // that is enough.
            None => drop(rustix::io::write(&self.descriptor, &1u64.to_ne_bytes())),
        }
    }

    /// Whether [`wake`](Self::wake) has woken an owner in a runtime since the last call. From now on, it wakes `owner`.
    pub(super) fn has_woken(&self, owner: &Waker) -> bool {
        let mut known = self.in_runtime.lock();
        if !known.as_ref().is_some_and(|known| known.will_wake(owner)) {
            *known = Some(owner.clone());
        }
        self.is_woken.swap(false, Ordering::SeqCst)
    }

    pub(super) fn clear(&self) {
        let _ = rustix::io::read(&self.descriptor, &mut [0; 8]);
    }
}

impl AsFd for Wake {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl std::task::Wake for Wake {
    fn wake(self: Arc<Self>) {
        Self::wake(&self);
    }

    fn wake_by_ref(self: &Arc<Self>) {
        Self::wake(self);
    }
}
