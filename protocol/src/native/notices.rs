//! Notices: the opt-in fields of HELLO and WELCOME for lame duck mode and cluster addresses.
//!
//! They are separate from the structs of the `control` module, which programs build with literals.

use super::generated::ringbolt::control as table;
use crate::limits::HEADER_BYTES;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Notices<'a> {
    /// In HELLO: the client wants the other fields, and [positions](position) in refusals.
    pub wanted: bool,
    /// In WELCOME: the client should move to another server.
    pub lame_duck: bool,
    /// In WELCOME: the native listeners of the cluster, separated by commas.
    pub connect_urls: &'a str,
}

impl<'a> Notices<'a> {
    /// Reads a whole HELLO frame. An invalid one has no notices.
    pub fn from_hello(frame: &[u8]) -> Notices<'a> {
        let hello = flatbuffers::root::<table::Hello<'_>>(frame.get(HEADER_BYTES..).unwrap_or_default());
        Notices { wanted: hello.is_ok_and(|hello| hello.notices()), ..Notices::default() }
    }

    /// Reads a whole WELCOME frame. An invalid one has no notices.
    pub fn from_welcome(frame: &'a [u8]) -> Notices<'a> {
        let welcome = flatbuffers::root::<table::Welcome<'_>>(frame.get(HEADER_BYTES..).unwrap_or_default());
        welcome.map_or(Notices::default(), |welcome| Notices {
            wanted: false,
            lame_duck: welcome.lame_duck(),
            connect_urls: welcome.connect_urls().unwrap_or_default(),
        })
    }

    /// The leading addresses that fit this many bytes.
    pub(super) fn urls_within(&self, bytes: usize) -> &'a str {
        let urls = self.connect_urls;
        let ends = urls.match_indices(',').map(|(at, _)| at).chain([urls.len()]);
        &urls[..ends.take_while(|&end| end <= bytes).last().unwrap_or(0)]
    }
}

/// The `id` in the refusal of a publish that follows `earlier` messages on its connection. It is never 0.
pub fn position(earlier: u64) -> u32 {
    (earlier % u64::from(u32::MAX)) as u32 + 1
}
