//! A value that operations use in turn, until one of them consumes it.

use async_lock::{Mutex, MutexGuardArc};
use ringbolt_client::{Error, Result};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

pub struct Exclusive<T>(Arc<Mutex<Option<T>>>);

pub struct Guard<T>(MutexGuardArc<Option<T>>);

impl<T> Exclusive<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(Some(value))))
    }

    /// Like `take`, this fails with [`Error::Closed`] once the value is consumed.
    pub async fn lock(&self) -> Result<Guard<T>> {
        let guard = self.0.lock_arc().await;
        if guard.is_some() { Ok(Guard(guard)) } else { Err(Error::Closed) }
    }

    pub async fn take(&self) -> Result<T> {
        self.0.lock().await.take().ok_or(Error::Closed)
    }
}

impl<T> Clone for Exclusive<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for Guard<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("`lock` has checked the value")
    }
}

impl<T> DerefMut for Guard<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("`lock` has checked the value")
    }
}
