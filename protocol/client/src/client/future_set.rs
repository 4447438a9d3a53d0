//! Runs many futures within one, and polls only those that have been woken.

use super::shared::lock;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

pub struct FutureSet<F: ?Sized> {
    slots: Vec<Slot<F>>,
    free: Vec<usize>,
    woken: Arc<Mutex<Woken>>,
}

struct Slot<F: ?Sized> {
    future: Option<Pin<Box<F>>>,
    waker: Arc<SlotWaker>,
}

#[derive(Default)]
struct Woken {
    slots: Vec<usize>,
    /// Taken by the first future that is woken after a poll.
    owner: Option<Waker>,
}

struct SlotWaker {
    slot: usize,
    is_woken: AtomicBool,
    woken: Arc<Mutex<Woken>>,
}

impl<F: ?Sized> Default for FutureSet<F> {
    fn default() -> Self {
        FutureSet { slots: Vec::new(), free: Vec::new(), woken: Arc::default() }
    }
}

impl<F: Future<Output = ()> + ?Sized> FutureSet<F> {
    /// The future starts with the next call of `poll`.
    pub fn push(&mut self, future: Pin<Box<F>>) {
        let slot = self.free.pop().unwrap_or(self.slots.len());
        if slot == self.slots.len() {
            let waker = Arc::new(SlotWaker { slot, is_woken: false.into(), woken: self.woken.clone() });
            self.slots.push(Slot { future: None, waker });
        }
        self.slots[slot].future = Some(future);
        lock(&self.woken).slots.push(slot);
    }

    /// Polls the woken futures and drops those that finish. `owner` is woken when there is more to do.
    pub fn poll(&mut self, owner: &Waker) {
        if self.free.len() == self.slots.len() {
            return;
        }
        let next = Woken { slots: Vec::new(), owner: Some(owner.clone()) };
        let woken = std::mem::replace(&mut *lock(&self.woken), next);
        for slot in woken.slots {
            let Slot { future, waker } = &mut self.slots[slot];
            waker.is_woken.store(false, SeqCst);
            let Some(running) = future else { continue };
            if running.as_mut().poll(&mut Context::from_waker(&waker.clone().into())).is_ready() {
                *future = None;
                self.free.push(slot);
            }
        }
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        if self.is_woken.swap(true, SeqCst) {
            return;
        }
        let mut woken = lock(&self.woken);
        woken.slots.push(self.slot);
        let owner = woken.owner.take();
        drop(woken);
        if let Some(owner) = owner {
            owner.wake();
        }
    }
}
