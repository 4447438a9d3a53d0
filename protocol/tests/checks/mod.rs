//! Properties shared by the tests and the fuzz targets.

pub mod mqtt_decode;
pub mod native_decode;
pub mod nats_client;
pub mod nats_link;
pub mod nats_parse;
pub mod proxy_header;
pub mod s2_stream;
pub mod subject_pattern;
pub mod websocket_frames;
pub mod websocket_head;
pub mod websocket_inflate;
