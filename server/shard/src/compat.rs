//! The names and paths of version 0.1.0, for programs that build and drive a [`Shard`].

use crate::base::ids::{ConnectionId, PublisherId};
use crate::shard::Shard;

pub use crate::auth::tls::{TlsAuth as Shown, TlsInfo as Secured};
pub use crate::base::{close_reason as closing, ids as identity};
pub use crate::event::{Capacity as Room, DeadLettersDone as LettersDone};
pub use crate::monitoring::incidents;
pub use crate::streams::dead_letters::{
    DEAD_LETTERS_STREAM as LETTERS_STREAM, REPLAY_DEAD_LETTER as REPLAY_LETTER,
};

pub mod access {
    pub use crate::auth::*;
    pub use crate::auth::{
        AccountLink as Link, ClientInfo as Program, Transports as Ways, UserMatch as Claim,
        import_mapping as renaming,
    };

    pub mod grant {
        pub use crate::auth::grant::{ClientInfo as Program, *};
    }

    pub mod links {
        pub use crate::auth::account_links::{AccountLink as Link, *};
    }
}

pub mod post {
    pub use crate::control::{Action, Request, Service};
    pub use crate::control::{ConnectionEvent as Happening, SystemMessage as Bulletin};
    pub use crate::control::{ControlCommand as Decree, ControlEvent as Notice};
}

pub mod rates {
    pub use crate::limits::rates as settings;

    pub mod lessor {
        pub use crate::control::shared_rate_limiter::{LeaseRequest as Want, SharedRateLimiter as Lessor, *};
    }
}

pub mod reports {
    pub use crate::monitoring::connections::*;

    pub mod closed {
        pub use crate::monitoring::closed_connections::{CLOSED_BYTES_MAX, ClosedTotals as Past};
    }
}

pub mod secured {
    pub use crate::auth::tls::{TlsAuth as Shown, TlsInfo as Secured, *};
}

pub mod work {
    pub mod letters {
        pub use crate::ack_groups::dead_letters::DeadLetterReport as LetterReport;
    }
}

impl Shard {
    /// The former name of [`Shard::is_authenticating`].
    pub fn is_pleading(&self, id: ConnectionId) -> bool {
        self.is_authenticating(id)
    }
}

impl ConnectionId {
    #[doc(hidden)]
    pub const LETTERS: ConnectionId = ConnectionId::DEAD_LETTERS;
}

impl PublisherId {
    #[doc(hidden)]
    pub fn is_of_letters(self) -> bool {
        self.connection == ConnectionId::DEAD_LETTERS
    }
}
