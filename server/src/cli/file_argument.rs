//! File arguments, where `-` stands for standard input or output.

use ringbolt_protocol::text_file::Invalid;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::ops::Deref;
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

/// More than a `.creds` file has.
const SECRET_BYTES: usize = 64 << 10;

pub(super) fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// The name of an input in messages.
pub(super) fn input_name(path: &Path) -> &Path {
    if is_standard(path) { Path::new("standard input") } else { path }
}

pub(super) fn standard_output() -> io::Result<File> {
    redirected(io::stdout())
}

pub(super) fn open(path: &Path) -> io::Result<File> {
    if is_standard(path) { redirected(io::stdin()) } else { File::open(path) }
}

pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Growing the buffer would leave copies of a secret in freed memory.
    let mut bytes = Vec::with_capacity(SECRET_BYTES);
    open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn read_text(path: &Path) -> io::Result<String> {
    crate::config::text::decode(read(path)?, Invalid::Refuse)
}

/// An input that can be read at any offset.
pub(super) struct Seekable {
    file: File,
    is_temporary: bool,
}

impl Deref for Seekable {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl Drop for Seekable {
    /// Overwrites a temporary copy, because no erasure reaches its blocks once they are free.
    fn drop(&mut self) {
        let mut file = &self.file;
        let mut overwrite = || {
            let mut zeros = io::repeat(0).take(file.metadata()?.len());
            file.rewind()?;
            io::copy(&mut zeros, &mut file)?;
            file.sync_data()
        };
        if self.is_temporary
            && let Err(error) = overwrite()
        {
            let _ = writeln!(io::stderr(), "cannot overwrite the temporary copy of the input: {error}");
        }
    }
}

/// Opens an input for reading at any offset. A pipe is first copied to a temporary file without a name.
pub(super) fn open_seekable(path: &Path) -> io::Result<Seekable> {
    let mut input = open(path)?;
    let kind = input.metadata()?.file_type();
    if kind.is_file() && input.stream_position()? == 0 {
        return Ok(Seekable { file: input, is_temporary: false });
    }
    if !(kind.is_file() || kind.is_fifo() || kind.is_socket()) {
        return Err(io::Error::other("not a regular file or a pipe"));
    }
    let directory = std::env::temp_dir();
    let failed = |error| {
        let fix = "set TMPDIR to a writable directory with enough space";
        io::Error::other(format!("cannot make a temporary copy in {}: {error}: {fix}", directory.display()))
    };
    let mut copy = Seekable { file: tempfile::tempfile_in(&directory).map_err(failed)?, is_temporary: true };
    io::copy(&mut input, &mut copy.file).map_err(failed)?;
    Ok(copy)
}

fn redirected(stream: impl AsFd + IsTerminal) -> io::Result<File> {
    if stream.is_terminal() {
        return Err(io::Error::other("this is a terminal: use a pipe or a file"));
    }
    stream.as_fd().try_clone_to_owned().map(File::from)
}
