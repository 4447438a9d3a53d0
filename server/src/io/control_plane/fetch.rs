//! Fetches account JWTs and OIDC keys for the auth service. Threads start on first use.

use crate::auth::jwt::token::TOKEN_BYTES_MAX;
use crate::auth::trust::Oidc;
use crate::auth::{Input, Keys, KeysRead};
use crate::config::text;
use crate::io::channels::control::ControlChannels;
use crate::io::transport::tls::https_client;
use ringbolt_protocol::text_file::Invalid;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, SyncSender, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::Builder;
use std::time::Duration;

const NO_THREAD: &str = "cannot start a thread: raise the process limit (ulimit -u, pids.max)";
const THREADS: usize = 4;
/// The same timeout as in nats-server.
const FETCH_TIME_MAX: Duration = Duration::from_millis(1900);
/// Keys are refreshed after the maximum or for a login, but never before the minimum, which a login can wait.
const KEYS_TIME_MAX: Duration = Duration::from_secs(60);
const KEYS_TIME_MIN: Duration = Duration::from_secs(1);
/// The timeout of a refresh, and the pause after a failed one.
const KEYS_RETRY_TIME: Duration = Duration::from_secs(5);

pub(super) struct Fetcher<'p> {
    control: &'p Arc<ControlChannels>,
    /// Accounts and their URLs.
    accounts: Option<Sender<(String, String)>>,
    refreshes: Option<SyncSender<()>>,
    /// The highest number of a request for keys.
    request: Arc<AtomicU64>,
}

impl Fetcher<'_> {
    pub fn new(control: &Arc<ControlChannels>) -> Fetcher<'_> {
        Fetcher { control, accounts: None, refreshes: None, request: Arc::default() }
    }

    /// Starts a fetch. If it cannot, returns the failure: the caller's thread cannot wait on its own queue.
    pub fn fetch(&mut self, account: String, url: String) -> Option<Input> {
        self.accounts = self.accounts.take().or_else(|| {
            let (sender, wanted) = mpsc::channel();
            let wanted = Arc::new(Mutex::new(wanted));
            let started = (0..THREADS).map_while(|_| {
                let (wanted, control) = (Arc::clone(&wanted), Arc::clone(self.control));
                Builder::new()
                    .name("resolver".to_owned())
                    .spawn(move || fetch_accounts(&wanted, &control))
                    .ok()
            });
            (started.count() > 0).then_some(sender)
        });
        match &self.accounts {
            Some(accounts) => accounts.send((account, url)).expect("the threads outlive the sender"),
            None => return Some(Input::Fetched(account, Err(NO_THREAD.to_owned()))),
        }
        None
    }

    /// Starts refreshing this provider's keys, and stops refreshing the previous provider's.
    pub fn watch_keys(&mut self, provider: Option<Oidc>) {
        self.refreshes = provider.and_then(|provider| {
            let ((sender, refreshes), control) = (mpsc::sync_channel(1), Arc::clone(self.control));
            let request = Arc::clone(&self.request);
            let thread = Builder::new()
                .name("jwks".to_owned())
                .spawn(move || fetch_keys(&provider, &refreshes, &request, &control));
            thread.inspect_err(|error| tracing::error!("oidc: {NO_THREAD}, then reload ({error})")).ok()?;
            Some(sender)
        });
    }

    pub fn refresh_keys(&self, request: u64) {
        self.request.fetch_max(request, Ordering::SeqCst);
        let _one_is_enough = self.refreshes.as_ref().map(|refreshes| refreshes.try_send(()));
    }
}

fn fetch_accounts(wanted: &Mutex<Receiver<(String, String)>>, control: &ControlChannels) {
    let mut client = None;
    let next = || wanted.lock().unwrap_or_else(PoisonError::into_inner).recv();
    while let Ok((account, url)) = next() {
        // All URLs have the same host: changing the resolver needs a restart.
        let client = client.get_or_insert_with(|| https_client(&url, FETCH_TIME_MAX));
        control.submit(Input::Fetched(account, get(client, &url)));
    }
}

/// The last keys stay in use while a refresh fails.
fn fetch_keys(provider: &Oidc, refreshes: &Receiver<()>, requests: &AtomicU64, control: &ControlChannels) {
    let client = provider.is_remote().then(|| https_client(&provider.jwks, KEYS_RETRY_TIME));
    loop {
        let request = requests.load(Ordering::SeqCst);
        let text = match &client {
            Some(client) => get(client, &provider.jwks).and_then(|text| text.ok_or("not found".to_owned())),
            None => text::read(provider.jwks.as_ref()).map_err(|error| error.to_string()),
        };
        if refreshes.try_recv() == Err(TryRecvError::Disconnected) {
            return;
        }
        let keys = match text.and_then(|text| Ok(Keys::read(&text)?)) {
            // An empty reply is a provider outage. An emptied local file withdraws the keys on purpose.
            Ok(keys) if keys.is_empty() && provider.is_remote() => {
                tracing::warn!("oidc: the jwks URL returned no signing key; keeping the previous keys");
                None
            }
            Ok(keys) => Some(keys),
            Err(reason) => {
                tracing::warn!("oidc: cannot load jwks, keeping the previous keys: {reason}");
                None
            }
        };
        let period = if keys.as_ref().is_none_or(Keys::is_empty) { KEYS_RETRY_TIME } else { KEYS_TIME_MAX };
        control.submit(Input::Keys(KeysRead { from: provider.jwks.clone(), keys, request }));
        std::thread::sleep(KEYS_TIME_MIN);
        let is_wanted = requests.load(Ordering::SeqCst) > request;
        let timeout = if is_wanted { Duration::ZERO } else { period - KEYS_TIME_MIN };
        if refreshes.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected) {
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
        Ok(body) => text::decode(body, Invalid::Refuse).map(Some).map_err(|error| error.to_string()),
        Err(ureq::Error::StatusCode(404)) => Ok(None),
        Err(ureq::Error::BadUri(_)) => Err("the URL is malformed".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
