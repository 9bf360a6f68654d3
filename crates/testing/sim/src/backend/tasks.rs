//! Runs the futures of a backend on the virtual clock. [`SimRuntime`] is the [`Runtime`] that the backend sees.
//!
//! Each incarnation of a node has [`Tasks`] of its own, which die with it. Tasks run in the order in which they were
//! started, so a run can be repeated exactly.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use aft_node::Now;
use aft_storage::runtime::{Runtime, Task};
use parking_lot::Mutex;

/// The tasks of one incarnation.
pub(crate) struct Tasks {
    runtime: SimRuntime,
    running: Vec<Running>,
}

impl Tasks {
    pub(crate) fn new(now: Now) -> Self {
        let state = State {
            now,
            timers: BTreeMap::new(),
            timers_made: 0,
            spawned: Vec::new(),
            is_dead: false,
        };
        Self { runtime: SimRuntime(Arc::new(Mutex::new(state))), running: Vec::new() }
    }

    pub(crate) fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(self.runtime.clone())
    }

    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.running.push(Running::new(Box::pin(task)));
    }

    /// Runs the tasks until all of them wait.
    pub(crate) fn run(&mut self, now: Now) {
        self.runtime.set_time(now);
        loop {
            let spawned = std::mem::take(&mut self.runtime.0.lock().spawned);
            self.running.extend(spawned.into_iter().map(Running::new));
            // A task that waits for its turn can go on when another one has ended, so the loop runs again.
            if !self.running.iter().any(Running::is_woken) {
                return;
            }
            self.running.retain_mut(|task| !task.run());
        }
    }

    /// Time at which a sleeping task goes on.
    pub(crate) fn next_timer(&self) -> Option<Duration> {
        self.runtime.0.lock().timers.first_key_value().map(|((until, _), _)| *until)
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        let state = &self.runtime.0;
        state.lock().is_dead = true;
        // A task may use the runtime while it is dropped, so the lock must be free.
        let spawned = std::mem::take(&mut state.lock().spawned);
        drop(spawned);
    }
}

/// A task, with the flag that wakes it.
struct Running {
    task: Task,
    woken: Arc<Woken>,
}

/// Whether a task can make progress.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Running {
    fn new(task: Task) -> Self {
        Self { task, woken: Arc::new(Woken(AtomicBool::new(true))) }
    }

    fn is_woken(&self) -> bool {
        self.woken.0.load(Ordering::Relaxed)
    }

    /// Runs the task if it can make progress. Returns whether it has ended.
    fn run(&mut self) -> bool {
        if !self.woken.0.swap(false, Ordering::Relaxed) {
            return false;
        }
        let waker = Waker::from(self.woken.clone());
        self.task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
    }
}

/// The virtual time, and tasks on the simulator's only thread.
#[derive(Clone)]
pub(crate) struct SimRuntime(Arc<Mutex<State>>);

struct State {
    now: Now,
    /// The sleeping tasks, by the time at which they go on.
    timers: BTreeMap<TimerKey, Waker>,
    timers_made: u64,
    /// Tasks that have not run yet.
    spawned: Vec<Task>,
    /// Whether the incarnation has ended. It starts no tasks any more.
    is_dead: bool,
}

/// Time at which a sleep ends, and the number of the sleep.
type TimerKey = (Duration, u64);

impl SimRuntime {
    /// Sets the time, and wakes the tasks whose sleep is over.
    fn set_time(&self, now: Now) {
        let state = &mut *self.0.lock();
        state.now = now;
        while let Some(first) = state.timers.first_entry()
            && first.key().0 <= now.elapsed
        {
            first.remove().wake();
        }
    }
}

impl fmt::Debug for SimRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SimRuntime").field(&self.0.lock().now).finish()
    }
}

impl Runtime for SimRuntime {
    fn since_boot(&self) -> Duration {
        self.0.lock().now.elapsed
    }

    fn wall_ns(&self) -> u64 {
        self.0.lock().now.wall_ns
    }

    fn sleep(&self, time: Duration) -> Task {
        let state = &mut *self.0.lock();
        state.timers_made += 1;
        let key = (state.now.elapsed.saturating_add(time), state.timers_made);
        Box::pin(Sleep { runtime: self.clone(), key })
    }

    fn spawn(&self, task: Task) {
        let state = &mut *self.0.lock();
        if !state.is_dead {
            state.spawned.push(task);
        }
    }
}

struct Sleep {
    runtime: SimRuntime,
    key: TimerKey,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let state = &mut *self.runtime.0.lock();
        if self.key.0 <= state.now.elapsed {
            return Poll::Ready(());
        }
        state.timers.insert(self.key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.runtime.0.lock().timers.remove(&self.key);
    }
}
