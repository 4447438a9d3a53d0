//! Containers whose operations stay short at any size.

pub mod hash_ring;
pub mod segmented_map;
pub mod slot_map;
pub mod timers;
