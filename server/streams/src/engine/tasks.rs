//! Tasks.

use crate::base::features::Features;
use crate::engine::entry_points::Streams;

impl Streams {
    /// Whether every node serves the requests of tasks.
    #[doc(hidden)]
    pub fn has_tasks(&self) -> bool {
        self.common.network.has(Features::TASKS)
    }
}
