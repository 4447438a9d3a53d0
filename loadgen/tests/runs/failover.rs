//! Runs that lose a node.
