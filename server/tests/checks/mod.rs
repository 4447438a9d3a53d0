//! Properties shared by the tests and the fuzz targets.

pub mod nats_blocks;
pub mod tls_seam;
