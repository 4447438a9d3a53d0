//! `ringbolt object`. Transfers go chunk by chunk, so an object need not fit in memory.

use crate::failure::{Failure, Result, Status};
use crate::info::{self, Layout};
use crate::input::duration;
use crate::messaging::Until;
use crate::output::{self, Output};
use crate::stream::{Force, Storage};
use clap::{Args, Subcommand};
use ringbolt_client::objects::{Download, Meta, Pruned, Store, Upload};
use ringbolt_client::streams::Streams;
use ringbolt_client::{Client, Wait};
use serde_json::{Value, json};
use signal_hook::consts::{SIGINT, SIGTERM};
use std::fs::{File, Permissions};
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

const READ_BYTES: u64 = 128 << 10;
/// A terminal gets an object as one escaped text.
const TERMINAL_BYTES_MAX: u64 = 1 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Subcommand)]
pub enum Action {
    /// Create an object store
    Add {
        #[command(flatten)]
        bucket: Bucket,
        #[command(flatten)]
        storage: Storage,
    },
    /// List object stores, or the objects of one
    #[command(visible_alias = "ls")]
    List {
        /// The store's name
        bucket: Option<String>,
    },
    /// Show an object store, or one object
    Info {
        #[command(flatten)]
        bucket: Bucket,
        /// The object's name
        object: Option<String>,
        #[command(flatten)]
        layout: Layout,
    },
    /// Store a file, replacing an object of the same name
    Put(Put),
    /// Print an object or save it, and verify its digest
    Get(Get),
    /// Print the current objects, then each change
    Watch {
        #[command(flatten)]
        bucket: Bucket,
        #[command(flatten)]
        until: Until,
    },
    /// Delete an object
    Del {
        #[command(flatten)]
        bucket: Bucket,
        /// The object's name
        object: String,
    },
    /// Remove the chunks that killed uploads have left
    Prune {
        #[command(flatten)]
        bucket: Bucket,
        /// Keep uploads that have stored a chunk within this time, which may still be running
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration)]
        idle: Duration,
    },
    /// Delete an object store with all its objects
    Rm {
        #[command(flatten)]
        bucket: Bucket,
        #[command(flatten)]
        force: Force,
    },
}

#[derive(Args)]
pub struct Bucket {
    /// The store's name
    #[arg(id = "BUCKET")]
    name: String,
}

#[derive(Args)]
pub struct Put {
    #[command(flatten)]
    bucket: Bucket,
    /// The file to store [default: standard input]
    file: Option<PathBuf>,
    /// The object's name [default: FILE as given]
    #[arg(long)]
    name: Option<String>,
    /// A note for `object info`
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

#[derive(Args)]
pub struct Get {
    #[command(flatten)]
    bucket: Bucket,
    /// The object's name
    object: String,
    /// Create this file once the object is complete [default: standard output]
    #[arg(short = 'O', visible_short_alias = 'o', long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Replace an existing file
    #[arg(long, requires = "output")]
    force: bool,
}

impl Bucket {
    async fn open(&self, streams: &Streams) -> Result<Store> {
        let store = streams.open_object_store(&self.name).await;
        store.map_err(|error| Failure::from(error).about(format!("object store {}", self.name)))
    }

    fn missing(&self, object: &str) -> Failure {
        Status::NotFound.because(format!("object store {} has no object {object}", self.name))
    }
}

impl Action {
    pub async fn run(self, client: &Client, streams: &Streams, out: Output) -> Result {
        match self {
            Self::Add { bucket: Bucket { name }, storage } => {
                streams.create_object_store(&storage.configure(json!({ "bucket": name }))?).await?;
                out.line(&json!({ "bucket": name }), format!("Created object store {name}"))
            }
            Self::List { bucket: None } => {
                let mut names = streams.list_object_stores().await?;
                names.sort();
                out.names("bucket", &names)
            }
            Self::List { bucket: Some(name) } => {
                let mut objects = Bucket { name }.open(streams).await?.list().await?;
                objects.sort_by(|one, other| one.name.cmp(&other.name));
                let objects: Vec<Value> = objects.iter().map(|object| json!(object)).collect();
                out.table(&["/name", "/size", "/mtime"], &objects)
            }
            Self::Info { bucket, object: None, layout } => {
                layout.print(info::OBJECT_STORE, &json!(bucket.open(streams).await?.status().await?), out)
            }
            Self::Info { bucket, object: Some(name), layout } => {
                let object = bucket.open(streams).await?.info(&name).await?;
                layout.print(info::OBJECT, &json!(object.ok_or_else(|| bucket.missing(&name))?), out)
            }
            Self::Put(put) => put.run(streams, out).await,
            Self::Get(get) => get.run(streams, out).await,
            Self::Watch { bucket, until } => {
                let (mut watch, mut seen) = (bucket.open(streams).await?.watch().await?, 0);
                out.note(format!("Listening on object store {}", bucket.name));
                while let Some(object) = until.next(seen, client, watch.next()).await?.transpose()? {
                    let operation = if object.deleted { "delete" } else { "put" };
                    out.line(&json!(object), format!("{operation} {} {}", object.size, object.name))?;
                    seen += 1;
                }
                Ok(())
            }
            Self::Del { bucket, object } => match bucket.open(streams).await?.delete(&object).await? {
                true => out.line(&json!({ "deleted": object }), format!("Deleted object {object}")),
                false => Err(bucket.missing(&object)),
            },
            Self::Prune { bucket, idle } => {
                let Pruned { uploads, chunks, recent, .. } = bucket.open(streams).await?.prune(idle).await?;
                out.line(
                    &json!({ "uploads": uploads, "chunks": chunks, "recent": recent }),
                    format!(
                        "Unfinished uploads: {uploads} removed, {recent} kept as more recent than --idle"
                    ),
                )
            }
            Self::Rm { bucket, .. } => {
                bucket.open(streams).await?.destroy().await?;
                out.line(&json!({ "deleted": bucket.name }), format!("Deleted object store {}", bucket.name))
            }
        }
    }
}

impl Put {
    async fn run(self, streams: &Streams, out: Output) -> Result {
        let file = self.file.filter(|file| file.as_os_str() != "-");
        let name = self.name.or_else(|| Some(file.as_ref()?.to_str()?.to_owned()));
        let name = name.ok_or_else(|| Status::Usage.because("give the object a --name"))?;
        let source = file.as_ref().map_or("standard input".into(), |file| file.to_string_lossy());
        let unreadable = |error| Status::Usage.because(format!("cannot read {source}: {error}"));
        let input: Box<dyn Read + Send> = match &file {
            Some(file) => Box::new(File::open(file).map_err(unreadable)?),
            None => Box::new(io::stdin()),
        };
        let mut meta = Meta::from(name.as_str());
        meta.description = self.description.unwrap_or_default();
        let mut upload = self.bucket.open(streams).await?.upload(meta).await?;
        if let Err(failure) = send(input, &mut upload, unreadable).await {
            if let Err(error) = upload.abort().await {
                out.note(format!("The chunks that were sent may remain until `object prune`: {error}"));
            }
            return Err(failure);
        }
        let object = upload.finish().await?;
        out.line(&json!(object), format!("Stored {name}, {}", info::size(object.size)))
    }
}

/// Reads on another thread, so that a signal is noticed while the input is silent.
async fn send(
    mut input: impl Read + Send + 'static,
    upload: &mut Upload,
    unreadable: impl Fn(io::Error) -> Failure,
) -> Result {
    let check_signals = catch_signals()?;
    let (sender, chunks) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        loop {
            let mut chunk = Vec::new();
            let read = input.by_ref().take(READ_BYTES).read_to_end(&mut chunk);
            if matches!(read, Ok(0)) || sender.send(read.map(|_| chunk)).is_err() {
                break;
            }
        }
    });
    loop {
        let received = chunks.recv_timeout(CHECK_INTERVAL);
        check_signals()?;
        match received {
            Ok(chunk) => upload.write(&chunk.map_err(&unreadable)?).await?,
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

impl Get {
    async fn run(self, streams: &Streams, out: Output) -> Result {
        let download = self.bucket.open(streams).await?.download(&self.object).await?;
        let mut download = download.ok_or_else(|| self.bucket.missing(&self.object))?;
        let (object, size) = (json!(download.info()), download.info().size);
        if let Some(path) = self.output.as_ref().filter(|path| path.as_os_str() != "-") {
            self.save(&mut download, path)?;
            return out.line(&object, format!("Saved {}, {}", path.display(), info::size(size)));
        }
        let (is_text, mut text) = (out.json || io::stdout().is_terminal(), Vec::new());
        if is_text && size > TERMINAL_BYTES_MAX {
            return Err(Status::Usage.because(format!(
                "{} has {}: give --output FILE",
                self.object,
                info::size(size)
            )));
        }
        while let Some(chunk) = download.next_chunk().await.map_err(damaged)? {
            match is_text {
                true => text.extend_from_slice(&chunk),
                false => output::write(chunk)?,
            }
        }
        out.payload(&output::with_bytes(object, "payload", &text), &text, b"")
    }

    /// A failure leaves no partial file, and an existing one as it was.
    fn save(&self, download: &mut Download, path: &Path) -> Result {
        let failed = |error: io::Error| Status::Failed.because(error).about(path.display());
        let refused = |problem| Err(Status::Usage.because(problem).about(path.display()));
        let permissions = match path.symlink_metadata() {
            Ok(old) if !old.is_file() => {
                return refused("not a regular file: name one, or redirect the output");
            }
            Ok(_) if !self.force => return refused("the file exists: add --force to replace it"),
            Ok(old) => old.permissions(),
            Err(_) => Permissions::from_mode(0o666),
        };
        let check_signals = catch_signals()?;
        let directory = path.parent().unwrap_or(path);
        let mut file =
            tempfile::Builder::new().permissions(permissions).tempfile_in(directory).map_err(failed)?;
        loop {
            let mut next = std::pin::pin!(download.next_chunk());
            let chunk = loop {
                check_signals()?;
                if let Some(chunk) = next.as_mut().wait_timeout(CHECK_INTERVAL) {
                    break chunk.map_err(damaged)?;
                }
            };
            let Some(chunk) = chunk else { break };
            file.write_all(&chunk).map_err(failed)?;
        }
        file.as_file().sync_all().map_err(failed)?;
        let saved = if self.force { file.persist(path) } else { file.persist_noclobber(path) };
        saved.map(drop).map_err(|refusal| failed(refusal.error))
    }
}

/// A wrong digest is not a problem of the connection.
fn damaged(error: ringbolt_client::Error) -> Failure {
    match error {
        ringbolt_client::Error::Protocol(reason) => Status::Failed.because(reason),
        error => error.into(),
    }
}

/// Returns a check that fails after a signal, so that the transfer can remove what it has written.
fn catch_signals() -> Result<impl Fn() -> Result> {
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, is_interrupted.clone())
            .map_err(|error| Status::Failed.because(error))?;
    }
    Ok(move || match is_interrupted.load(Ordering::SeqCst) {
        true => Err(Status::Failed.because("interrupted")),
        false => Ok(()),
    })
}
