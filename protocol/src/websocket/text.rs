//! Incremental UTF-8 validation of text messages. It fails at the first invalid byte, however the input is
//! split.

use super::Fault;

/// The state of the validation: the first bytes of an incomplete character.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Utf8 {
    begun: [u8; 3],
    length: u8,
}

impl Utf8 {
    /// Validates the next bytes of a message. `last` is true if they end the message.
    pub fn check(&mut self, mut bytes: &[u8], last: bool) -> Result<(), Fault> {
        while self.length > 0
            && let Some((&byte, rest)) = bytes.split_first()
        {
            bytes = rest;
            let length = usize::from(self.length);
            let mut character = [0; 4];
            character[..length].copy_from_slice(&self.begun[..length]);
            character[length] = byte;
            self.begin(&character[..=length])?;
        }
        if self.length == 0 {
            self.begin(bytes)?;
        }
        if last && self.length > 0 {
            return Err(Fault::Text);
        }
        Ok(())
    }

    /// Validates bytes that start at a character boundary, and keeps an incomplete character at their end.
    fn begin(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.length = 0;
        let Err(error) = std::str::from_utf8(bytes) else { return Ok(()) };
        if error.error_len().is_some() {
            return Err(Fault::Text);
        }
        let begun = &bytes[error.valid_up_to()..];
        self.begun[..begun.len()].copy_from_slice(begun);
        self.length = begun.len() as u8;
        Ok(())
    }
}
