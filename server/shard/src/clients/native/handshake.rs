//! How far a native client has come in saying who it is, at first or again.

#[derive(Default, Debug)]
pub struct Handshake {
    pub step: Step,
    /// Of the last CHALLENGE. Each is one more than the one before.
    pub nonce: u128,
    /// Of the HELLO or RENEW, for the WELCOME.
    pub correlation_id: u64,
    /// What its HELLO said.
    pub name: Box<str>,
    pub library: Box<str>,
    pub batches: bool,
    pub flow: bool,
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
    /// What a client is told that says something else than is next.
    pub fn awaited(&self) -> &'static str {
        match self.step {
            Step::Silent => "the first frame must be HELLO",
            Step::Challenged => "a CHALLENGE is answered by a PROOF",
            Step::Checked => "the WELCOME is yet to come",
            Step::Welcomed => "a PROOF answers a CHALLENGE",
        }
    }
}
