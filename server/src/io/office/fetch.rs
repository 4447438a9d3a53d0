//! What the authority needs of other hosts: the JWTs of accounts, and the keys of a provider. Threads are
//! started when they are first needed.

use crate::authority::token::TOKEN_BYTES_MAX;
use crate::authority::trust::Oidc;
use crate::authority::{Input, Keys};
use crate::config::text;
use crate::io::post::Post;
use crate::io::tls::https_client;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::Builder;
use std::time::Duration;

const NO_THREAD: &str = "cannot start a thread: raise the process limit (ulimit -u, pids.max)";
const THREADS: usize = 4;
/// As nats-server.
const FETCH_TIME_MAX: Duration = Duration::from_millis(1900);
/// Keys are read again after so long, or after a refusal; and no sooner than the second.
const KEYS_TIME_MAX: Duration = Duration::from_secs(60);
const KEYS_TIME_MIN: Duration = Duration::from_secs(5);

pub(super) struct Fetcher<'p> {
    post: &'p Arc<Post>,
    /// Accounts and their URLs.
    accounts: Option<Sender<(String, String)>>,
    doubts: Option<SyncSender<()>>,
}

impl Fetcher<'_> {
    pub fn new(post: &Arc<Post>) -> Fetcher<'_> {
        Fetcher { post, accounts: None, doubts: None }
    }

    /// Starts a fetch. If it cannot, returns the failure: the caller's thread cannot wait on its own queue.
    pub fn fetch(&mut self, account: String, url: String) -> Option<Input> {
        self.accounts = self.accounts.take().or_else(|| {
            let (sender, wanted) = mpsc::channel();
            let wanted = Arc::new(Mutex::new(wanted));
            let started = (0..THREADS).map_while(|_| {
                let (wanted, post) = (Arc::clone(&wanted), Arc::clone(self.post));
                Builder::new().name("resolver".to_owned()).spawn(move || fetch_accounts(&wanted, &post)).ok()
            });
            (started.count() > 0).then_some(sender)
        });
        match &self.accounts {
            Some(accounts) => accounts.send((account, url)).expect("the threads outlive the sender"),
            None => return Some(Input::Fetched(account, Err(NO_THREAD.to_owned()))),
        }
        None
    }

    /// Reads the keys of this provider from now on, and those of no other.
    pub fn watch_keys(&mut self, provider: Option<Oidc>) {
        self.doubts = provider.and_then(|provider| {
            let ((sender, doubts), post) = (mpsc::sync_channel(1), Arc::clone(self.post));
            let thread =
                Builder::new().name("jwks".to_owned()).spawn(move || fetch_keys(&provider, &doubts, &post));
            thread.inspect_err(|error| tracing::error!("oidc: {NO_THREAD}, then reload ({error})")).ok()?;
            Some(sender)
        });
    }

    pub fn doubt_keys(&self) {
        let _one_is_enough = self.doubts.as_ref().map(|doubts| doubts.try_send(()));
    }
}

fn fetch_accounts(wanted: &Mutex<Receiver<(String, String)>>, post: &Post) {
    let mut client = None;
    let next = || wanted.lock().unwrap_or_else(PoisonError::into_inner).recv();
    while let Ok((account, url)) = next() {
        // All URLs have the same host: changing the resolver needs a restart.
        let client = client.get_or_insert_with(|| https_client(&url, FETCH_TIME_MAX));
        post.submit(Input::Fetched(account, get(client, &url)));
    }
}

/// Those that were read last stay while none can be.
fn fetch_keys(provider: &Oidc, doubts: &Receiver<()>, post: &Post) {
    let client = provider.is_remote().then(|| https_client(&provider.jwks, KEYS_TIME_MIN));
    loop {
        let text = match &client {
            Some(client) => get(client, &provider.jwks).and_then(|text| text.ok_or("not found".to_owned())),
            None => text::read(provider.jwks.as_ref()).map_err(|error| error.to_string()),
        };
        if doubts.try_recv() == Err(TryRecvError::Disconnected) {
            return;
        }
        let patience = match text.and_then(|text| Ok(Keys::read(&text)?)) {
            // An empty reply is a provider outage. An emptied local file withdraws the keys on purpose.
            Ok(keys) if keys.is_empty() && provider.is_remote() => {
                tracing::warn!("oidc: the jwks URL returned no signing key; keeping the previous keys");
                Duration::ZERO
            }
            Ok(keys) => {
                let patience = if keys.is_empty() { Duration::ZERO } else { KEYS_TIME_MAX };
                post.submit(Input::Keys(provider.jwks.clone(), keys));
                patience
            }
            Err(why) => {
                tracing::warn!("oidc: cannot load jwks, keeping the previous keys: {why}");
                Duration::ZERO
            }
        };
        std::thread::sleep(KEYS_TIME_MIN);
        if doubts.recv_timeout(patience) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

fn get(client: &ureq::Agent, url: &str) -> Result<Option<String>, String> {
    let answer = client.get(url).call();
    if answer.as_ref().is_ok_and(|answer| answer.status().is_redirection()) {
        return Err("redirects are not followed: configure the final URL".to_owned());
    }
    match answer
        .and_then(|mut answer| answer.body_mut().with_config().limit(TOKEN_BYTES_MAX as u64).read_to_vec())
    {
        Ok(body) => text::decode(&body).map(Some).map_err(|error| error.to_string()),
        Err(ureq::Error::StatusCode(404)) => Ok(None),
        Err(ureq::Error::BadUri(_)) => Err("the URL is malformed".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
