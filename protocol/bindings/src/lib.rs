//! What the C library and the Python package share.
