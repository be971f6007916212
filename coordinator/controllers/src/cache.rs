//! Data derived from one object, kept between reconciles so that it is not computed again.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Holds at most one value of each type.
#[derive(Debug, Default)]
pub(crate) struct Cache(RefCell<BTreeMap<TypeId, Box<dyn Any + Send>>>);

impl Cache {
    /// Calls `update` with the cached `T`, or with the default if there is none yet.
    pub(crate) fn with<T: Default + Send + 'static, R>(
        &self,
        update: impl FnOnce(&mut T) -> R,
    ) -> R {
        // The value is taken out for the call, so that `update` may use the cache too.
        let cached = self.0.borrow_mut().remove(&TypeId::of::<T>());
        let mut value: Box<T> = cached.and_then(|value| value.downcast().ok()).unwrap_or_default();
        let result = update(&mut value);
        self.0.borrow_mut().insert(TypeId::of::<T>(), value);
        result
    }

    pub(crate) fn clear(&mut self) {
        self.0.get_mut().clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}
