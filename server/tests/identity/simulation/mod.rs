//! Shards, the authority and the lessor in simulated time. Every queue between them keeps its order and
//! nothing else: the seed says which moves next. `RINGBOLT_SEEDS=10000` runs so many.

mod grants;
mod rates;
mod world;
