//! An admin connection, with or without TLS.

use crate::io::transport::layer::{Layer, LayerFactory, Next, Unpacked};
use ringbolt_shard::{CloseReason, Nanos};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The bytes encrypted at once. A response can be megabytes.
const PACKED_BYTES_MAX: usize = 64 << 10;
/// The layer's clock stands still, because the reader enforces its own deadline.
const NOW: Nanos = Nanos(0);

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

pub(super) struct HttpConnection {
    stream: Box<dyn Stream>,
    layer: Option<Box<dyn Layer>>,
    /// The names in the client's certificate.
    names: Vec<String>,
}

impl HttpConnection {
    pub fn new(stream: impl Stream + 'static, wrap: Option<&LayerFactory>) -> HttpConnection {
        HttpConnection { stream: Box::new(stream), layer: wrap.map(|wrap| wrap(NOW)), names: Vec::new() }
    }

    /// Reads once and appends any plaintext. Returns whether the connection is still usable.
    pub async fn read(&mut self, into: &mut Vec<u8>) -> io::Result<bool> {
        let mut chunk = [0; 2048];
        let length = self.stream.read(&mut chunk).await?;
        let Some(layer) = self.layer.as_mut().filter(|_| length > 0) else {
            into.extend_from_slice(&chunk[..length]);
            return Ok(length > 0);
        };
        let mut unpacked = Unpacked::default();
        let mut next = layer.unpack(NOW, &mut chunk[..length], &mut unpacked);
        while matches!(next, Next::Turn | Next::HeavyTurn) {
            next = layer.unpack(NOW, &mut [], &mut unpacked);
        }
        self.names.extend(
            unpacked
                .secured
                .and_then(|secured| secured.names)
                .into_iter()
                .flat_map(|names| names.alternatives),
        );
        self.stream.write_all(&unpacked.answer).await?;
        into.extend_from_slice(&unpacked.plain);
        // A request may arrive together with close_notify.
        Ok(next == Next::Peer || next == Next::End && !unpacked.plain.is_empty())
    }

    /// Fills `into` from a connection without TLS.
    pub async fn read_plain(&mut self, into: &mut [u8]) -> io::Result<()> {
        self.stream.read_exact(into).await.map(drop)
    }

    /// Empty once the certificate is revoked.
    pub fn names(&self) -> &[String] {
        if self.layer.as_ref().is_some_and(|layer| layer.is_revoked()) { &[] } else { &self.names }
    }

    pub async fn write(&mut self, bytes: &[u8], is_last: bool) -> io::Result<()> {
        let Some(layer) = &mut self.layer else { return self.stream.write_all(bytes).await };
        let mut packed = Vec::new();
        for part in bytes.chunks(PACKED_BYTES_MAX) {
            layer.pack(&[part], &mut packed);
            self.stream.write_all(&packed).await?;
            packed.clear();
        }
        if is_last {
            layer.close(CloseReason::Client, &mut packed);
        }
        self.stream.write_all(&packed).await
    }
}
