//! Messages of text: whether they are UTF-8, told as soon as they are not, however they are cut.

use super::Fault;

/// The beginning of a character whose rest is yet to come.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Utf8 {
    begun: [u8; 3],
    length: u8,
}

impl Utf8 {
    /// Checks the next bytes of a message; `last` says that it ends with them.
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

    /// Checks what begins with a character, and keeps the one that it ends within.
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
