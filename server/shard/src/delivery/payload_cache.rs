//! Caches a rewritten shared payload, so that a fan-out rewrites it once.

use bytes::Bytes;

/// The last result. `K` holds the other inputs of the rewrite.
#[derive(Debug)]
pub struct PayloadCache<K>(Option<(Bytes, K, Bytes)>);

impl<K> Default for PayloadCache<K> {
    fn default() -> PayloadCache<K> {
        PayloadCache(None)
    }
}

impl<K: PartialEq> PayloadCache<K> {
    pub fn of(&mut self, payload: &Bytes, key: K, make: impl FnOnce() -> Vec<u8>) -> Bytes {
        // The cache keeps the payload alive, so its address cannot be reused.
        let is_known = |known: &(Bytes, K, Bytes)| std::ptr::eq(&known.0[..], &payload[..]) && known.1 == key;
        let known = self.0.take().filter(is_known);
        self.0
            .insert(known.unwrap_or_else(|| (payload.clone(), key, make().into_boxed_slice().into())))
            .2
            .clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_misses_only_for_another_payload_or_key() {
        let (mut remade, [one, other]) = (PayloadCache::default(), [(); 2].map(|()| Bytes::from(vec![0; 9])));
        let asked = [(&one, 1), (&one, 1), (&other, 1), (&other, 2), (&other.slice(..4), 2)];
        let made =
            (0..).zip(asked).map(|(number, (payload, key))| remade.of(payload, key, || vec![number])[0]);
        assert_eq!(made.collect::<Vec<u8>>(), [0, 0, 2, 3, 4]);
    }
}
