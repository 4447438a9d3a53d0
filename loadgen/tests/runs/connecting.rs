//! Paced connects, refused logins and the names of a run.
