//! Answers an agent's calls with a handler.
//!
//! A call is taken only when a slot is free. The others stay in the subscriber's queue, which already has a
//! bound, and which applies their priorities and deadlines.

use super::agents::{Agent, ERROR, ERROR_CODE};
use crate::client::{FutureSet, race};
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::message::Message;
use crate::tasks::Failure;
use bytes::Bytes;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::Poll;

impl Agent {
    /// Runs a handler for each call, up to `concurrency` at once, and sends its answer. Its failure is the
    /// caller's error, with code 400 for [`Failure::reject`] and otherwise 500. Returns once the agent has
    /// [left](Self::leave) and has answered the remaining calls, or the client has closed.
    pub async fn run<F>(&self, concurrency: usize, handler: impl Fn(Message) -> F) -> Result<()>
    where
        F: Future<Output = std::result::Result<Bytes, Failure>>,
    {
        if concurrency == 0 {
            return Err(Error::Invalid("concurrency must be 1 or more, not 0".into()));
        }
        let count = &AtomicUsize::new(0);
        let mut running = FutureSet::default();
        let end = loop {
            until(&mut running, || count.load(SeqCst) < concurrency).await;
            let handlers = async {
                until(&mut running, || false).await;
                Err(Error::Closed)
            };
            let call = match race(self.calls().receive(), handlers).await {
                Ok(call) => call,
                // The callers of the dropped calls time out.
                Err(Error::SlowConsumer { .. }) => continue,
                Err(Error::Closed) => break Ok(()),
                Err(error) => break Err(error),
            };
            let handling = handler(call.clone());
            count.fetch_add(1, SeqCst);
            running.push(Box::pin(async move {
                let outcome = handling.await;
                // The call has no reply subject, or its caller learns that the connection has ended.
                self.answer(&call, outcome).await.ok();
                count.fetch_sub(1, SeqCst);
            }));
        };
        until(&mut running, || count.load(SeqCst) == 0).await;
        end
    }

    async fn answer(&self, call: &Message, outcome: std::result::Result<Bytes, Failure>) -> Result<u64> {
        let client = self.client();
        let failure = match outcome {
            Ok(answer) => match client.respond(call, answer).await {
                Err(error @ Error::Invalid(_)) => Failure::retry(error),
                result => return result,
            },
            Err(failure) => failure,
        };
        let ((code, text), mut headers) = (failure.of_call(), Headers::new());
        headers.append(ERROR, text.trim())?;
        headers.append(ERROR_CODE, code)?;
        client.send(call.view().response(b"")?.headers(&headers)).await
    }
}

/// Runs the handlers until a condition holds that only they can change.
async fn until<F: Future<Output = ()>>(running: &mut FutureSet<F>, holds: impl Fn() -> bool) {
    poll_fn(|context| {
        running.poll(context.waker());
        if holds() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
