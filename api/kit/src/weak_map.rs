//! One shared value per key, such as a lock, that exists only while it is in use.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

/// A map that does not keep its values alive.
pub struct WeakMap<K, V>(Mutex<BTreeMap<K, Weak<V>>>);

impl<K: Ord, V: Default> WeakMap<K, V> {
    /// Creates an empty map.
    #[must_use]
    pub const fn empty() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the value of `key` if it is still in use, and a new one otherwise.
    pub fn get_or_default(&self, key: K) -> Arc<V> {
        let mut values = self.0.lock();
        if let Some(value) = values.get(&key).and_then(Weak::upgrade) {
            return value;
        }

        values.retain(|_, value| value.strong_count() > 0);
        let value = Arc::new(V::default());
        values.insert(key, Arc::downgrade(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_shared_while_in_use_and_then_removed() {
        let map = WeakMap::<&str, u8>::empty();
        let first = map.get_or_default("a");
        assert!(Arc::ptr_eq(&first, &map.get_or_default("a")));
        assert!(!Arc::ptr_eq(&first, &map.get_or_default("b")));

        drop(first);
        let _held = map.get_or_default("c");
        assert_eq!(map.0.lock().len(), 1);
    }
}
