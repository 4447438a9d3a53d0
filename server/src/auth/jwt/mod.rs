//! NATS JWTs: decoding and signatures (`token`), their content (`claims`), and validation.

pub(super) mod account_validation;
pub mod claims;
mod templates;
pub mod token;
mod user_validation;
