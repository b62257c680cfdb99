//! Limits the nodes that all tests run at once, so that a small machine does not starve them and a large one is used.
//!
//! Only the first reservation of a test waits, so tests cannot deadlock. Further nodes are charged at once, and delay the
//! next tests. A reservation ends with the thread of its test.

use std::{
    cell::RefCell,
    sync::{Condvar, LazyLock, Mutex},
    thread,
};

use super::{size::number, wait::eventually};

/// Nodes in tests mostly wait for timers and disks.
const NODES_PER_CORE: usize = 8;

static BUDGET: LazyLock<Budget> = LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    Budget::new(number("EMBERKEEP_TEST_NODES").map_or(NODES_PER_CORE * cores, |nodes| nodes as usize))
});

/// Raises this test's reservation to `nodes`. The fixture calls it; a test that will grow much calls it first.
pub fn reserve(nodes: usize) {
    thread_local!(static HELD: RefCell<Option<Reservation<'static>>> = const { RefCell::new(None) });
    HELD.with_borrow_mut(|held| held.get_or_insert_with(|| BUDGET.reserve(nodes)).grow(nodes));
}

/// Waits until no other test runs a node. A test that prints timings calls it before it starts any.
pub fn reserve_all() {
    reserve(BUDGET.capacity);
}

struct Budget {
    capacity: usize,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    used: usize,
    /// Tests are admitted in the order of their arrival, or small ones would starve large ones.
    arrived: u64,
    admitted: u64,
}

struct Reservation<'a> {
    budget: &'a Budget,
    nodes: usize,
}

impl Budget {
    fn new(capacity: usize) -> Budget {
        Budget { capacity, state: Mutex::default(), changed: Condvar::new() }
    }

    /// A request above the capacity waits until it is alone.
    fn reserve(&self, nodes: usize) -> Reservation<'_> {
        let mut state = self.state.lock().unwrap();
        let turn = state.arrived;
        state.arrived += 1;
        while state.admitted != turn || state.used + nodes.min(self.capacity) > self.capacity {
            state = self.changed.wait(state).unwrap();
        }
        state.admitted += 1;
        state.used += nodes;
        self.changed.notify_all();
        Reservation { budget: self, nodes }
    }
}

impl Reservation<'_> {
    fn grow(&mut self, nodes: usize) {
        self.budget.state.lock().unwrap().used += nodes.saturating_sub(self.nodes);
        self.nodes = self.nodes.max(nodes);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.budget.state.lock().unwrap().used -= self.nodes;
        self.budget.changed.notify_all();
    }
}

#[test]
fn a_large_request_waits_until_it_is_alone_and_a_small_one_does_not_overtake_it() {
    let (budget, seen) = (&Budget::new(4), &Mutex::new(Vec::new()));
    thread::scope(|scope| {
        let mut first = budget.reserve(1);
        for (nodes, arrived) in [(9, 2), (1, 3)] {
            scope.spawn(move || {
                let _held = budget.reserve(nodes);
                seen.lock().unwrap().push(budget.state.lock().unwrap().used);
            });
            eventually(|| budget.state.lock().unwrap().arrived == arrived);
        }
        first.grow(6);
        assert_eq!(budget.state.lock().unwrap().used, 6);
    });
    assert_eq!(*seen.lock().unwrap(), [9, 1]);
}
