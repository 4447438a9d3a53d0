//! The `ringbolt-mcp` program.

fn main() {}
