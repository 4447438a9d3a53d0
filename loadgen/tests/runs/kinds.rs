//! What holds for messages, streams and tasks alike.
