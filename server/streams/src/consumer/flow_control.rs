//! Flow control for push consumers: limits the bytes that are sent but not yet confirmed by the client.

const WINDOW_BYTES_MIN: usize = 2 << 20;
const DOUBLINGS_MAX: u32 = 4;

/// The flow control window. Each reply from the client doubles its size, up to a limit.
#[derive(Debug, Default)]
pub struct Window {
    doublings: u32,
    unconfirmed_bytes: usize,
    /// The request that the client has not replied to yet.
    pub request: Option<FlowRequest>,
}

#[derive(Debug)]
pub struct FlowRequest {
    pub reply_subject: String,
    /// The bytes that the reply confirms: those that were unconfirmed when the request was sent.
    bytes: usize,
}

impl Window {
    fn size_bytes(&self) -> usize {
        WINDOW_BYTES_MIN << self.doublings
    }

    /// Whether deliveries must wait for the client's reply.
    pub fn is_closed(&self) -> bool {
        self.unconfirmed_bytes > self.size_bytes() && self.request.is_some()
    }

    /// Counts sent bytes. If a flow control request must follow, returns its reply subject. A request is due
    /// when the window is half full, or at once if `is_urgent`.
    pub fn on_sent(
        &mut self,
        bytes: usize,
        is_urgent: bool,
        new_subject: impl FnOnce() -> String,
    ) -> Option<&str> {
        self.unconfirmed_bytes += bytes;
        let is_due = self.request.is_none() && (is_urgent || self.unconfirmed_bytes > self.size_bytes() / 2);
        if !is_due {
            return None;
        }
        let request = FlowRequest { reply_subject: new_subject(), bytes: self.unconfirmed_bytes };
        Some(&self.request.insert(request).reply_subject)
    }

    /// Handles a reply from the client. Returns whether it belongs to the outstanding request.
    pub fn on_reply(&mut self, subject: &str) -> bool {
        let Some(request) = self.request.take_if(|request| request.reply_subject == subject) else {
            return false;
        };
        self.unconfirmed_bytes -= request.bytes;
        self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        true
    }
}
