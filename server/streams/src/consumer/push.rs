//! Flow control of a push consumer: how much may be on its way before the client has said that it has come.

const WINDOW_BYTES_MIN: usize = 2 << 20;
const DOUBLINGS_MAX: u32 = 4;

#[derive(Debug, Default)]
pub struct Window {
    doublings: u32,
    out: usize,
    /// Where an answer is awaited, and what was out when it was asked for.
    pub asked: Option<(String, usize)>,
}

impl Window {
    fn bytes(&self) -> usize {
        WINDOW_BYTES_MIN << self.doublings
    }

    pub fn is_shut(&self) -> bool {
        self.out > self.bytes() && self.asked.is_some()
    }

    /// Returns the subject of a request that is to follow. `is_urgent`: however little is out.
    pub fn sent(&mut self, bytes: usize, is_urgent: bool, subject: impl FnOnce() -> String) -> Option<&str> {
        self.out += bytes;
        let asks = self.asked.is_none() && (is_urgent || self.out > self.bytes() / 2);
        asks.then(|| self.asked.insert((subject(), self.out)).0.as_str())
    }

    /// Returns whether this answer was awaited.
    pub fn answered(&mut self, subject: &str) -> bool {
        let Some((_, bytes)) = self.asked.take_if(|(asked, _)| asked == subject) else { return false };
        (self.out, self.doublings) = (self.out - bytes, (self.doublings + 1).min(DOUBLINGS_MAX));
        true
    }
}
