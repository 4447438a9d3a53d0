//! Connects in flight: the ring owns the address until the kernel is done with it.

/// The address of a connect in flight, which the kernel reads.
#[derive(Clone)]
pub(crate) struct ConnectOperation {
    pub address: libc::sockaddr_storage,
    pub address_bytes: libc::socklen_t,
}
