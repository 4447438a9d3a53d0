//! The state of a native client's login or renewal.

#[derive(Default, Debug)]
pub struct Handshake {
    pub step: Step,
    /// The nonce of the last CHALLENGE, incremented for each.
    pub nonce: u128,
    /// Copied from the HELLO or RENEW to the WELCOME.
    pub correlation_id: u64,
    /// Fields of the HELLO.
    pub name: Box<str>,
    pub library: Box<str>,
    pub batches: bool,
    pub flow: bool,
    pub notices: bool,
    /// An administrator has put this connection into lame duck mode.
    pub is_asked_to_leave: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Step {
    #[default]
    Silent,
    Challenged,
    Checked,
    Welcomed,
}

impl Handshake {
    /// The error for a frame that is unexpected in this state.
    pub fn awaited(&self) -> &'static str {
        match self.step {
            Step::Silent => "the first frame must be HELLO",
            Step::Challenged => "expected PROOF after CHALLENGE",
            Step::Checked => "wait for WELCOME before sending this frame",
            Step::Welcomed => "PROOF is valid only after CHALLENGE",
        }
    }
}
