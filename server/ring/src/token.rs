//! Encodes an operation's kind and index in the 64 bits of user data that the kernel returns with it.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Kind {
    Accept = 1,
    Receive,
    Send,
    Connect,
    ShutDown,
    Close,
    Doorbell,
    Cancel,
    Peer,
    File,
    LinkedSync,
    Release,
    Adopt,
    Backlog,
}

impl Kind {
    pub(crate) fn token(self, index: u32) -> u64 {
        u64::from(self as u8) << 56 | u64::from(index)
    }

    pub(crate) fn of(token: u64) -> (Kind, u32) {
        let kind = match (token >> 56) as u8 {
            1 => Kind::Accept,
            2 => Kind::Receive,
            3 => Kind::Send,
            4 => Kind::Connect,
            5 => Kind::ShutDown,
            6 => Kind::Close,
            7 => Kind::Doorbell,
            8 => Kind::Cancel,
            9 => Kind::Peer,
            10 => Kind::File,
            11 => Kind::LinkedSync,
            12 => Kind::Release,
            13 => Kind::Adopt,
            14 => Kind::Backlog,
            other => unreachable!("the kernel returned a token that was never issued: kind {other}"),
        };
        (kind, token as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::Kind;

    #[test]
    fn a_token_returns_its_kind_and_index() {
        for kind in
            [Kind::Accept, Kind::Receive, Kind::Send, Kind::Connect, Kind::Close, Kind::Cancel, Kind::Peer]
        {
            for index in [0, 1, u32::MAX] {
                assert_eq!(Kind::of(kind.token(index)), (kind, index));
            }
        }
    }
}
