//! Writes a device's lines to a file, standard output, syslog or a socket.
//!
//! Everything here blocks: it runs on the device's own thread.
//!
//! Invariants
//! - A line counts as written when the kernel has all of it. Files are not synced.
//! - A regular file that has content but no audit record is never appended to, and its mode is
//!   never changed, unless it is the server's own standard output or error.
//! - The hash chain continues after a write error, and into a new file after log rotation. Across a
//!   restart it continues only for a file: the last line is read from it, or from the one that it
//!   was rotated to. Other targets start a new chain.

use std::{
    fmt::Write as _,
    fs::{self, DirBuilder, File, Metadata, OpenOptions, TryLockError},
    io::{self, Read as _, Seek as _, SeekFrom, Write},
    mem,
    net::{TcpStream, ToSocketAddrs as _, UdpSocket},
    num::NonZero,
    ops::Range,
    os::unix::{
        fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
        net::{UnixDatagram, UnixStream},
    },
    path::Path,
    thread,
    time::Duration,
};

use memchr::memmem;
use rustix::fs::{Advice, fadvise, fstatvfs};
use zeroize::{Zeroize as _, Zeroizing};

use super::{
    buffer::BATCH_BYTES,
    chain::{self, ChainLink, MAX_LINE_BYTES},
    heads::RunTracker,
    settings::{AuditTarget, MAX_PREFIX_LEN, SocketKind},
};

const SYSLOG_SOCKET_PATH: &str = "/dev/log";
/// The start of every record, after the prefix.
const RECORD_START: &str = r#"{"time":"#;
/// Bytes at the start of a file that are searched for a record.
const HEAD_SCAN_BYTES: u64 = 64 << 10;
/// Maximum number of directory entries that are searched for the rotated predecessor of an empty
/// file.
const MAX_SCANNED_DIR_ENTRIES: usize = 10_000;
/// After this many bytes have been written to a file, the kernel is advised to drop them from the
/// page cache.
const PAGE_CACHE_RELEASE_BYTES: u64 = 2 << 20;

/// A device's output, and the state of its hash chain.
pub(super) struct AuditSink {
    target: AuditTarget,
    output: Option<SinkOutput>,
    /// The number and hash of the last written line; `None` until the first open has searched for
    /// it.
    last_link: Option<ChainLink>,
    /// Scratch space for assembling lines; empty between writes.
    line_buffer: Vec<u8>,
    tracker: Option<RunTracker>,
}

/// Sends one line.
type SendLine = Box<dyn Fn(&[u8]) -> io::Result<usize> + Send>;

enum SinkOutput {
    File {
        file: File,
        /// The last line has no line break, because its writer was killed or the disk was full.
        is_torn: bool,
        /// Bytes written since [`release_page_cache`].
        unreleased_bytes: u64,
    },
    Tcp(TcpStream),
    Stream(Box<dyn Write + Send>),
    Datagrams(SendLine),
    Discard,
}

impl AuditSink {
    pub(super) fn new(target: AuditTarget, tracker: Option<RunTracker>) -> Self {
        Self {
            target,
            output: None,
            last_link: None,
            line_buffer: Vec::new(),
            tracker,
        }
    }

    /// Checks that the target can be opened, without writing anything.
    pub(super) fn probe(target: &AuditTarget) -> io::Result<()> {
        SinkOutput::new(target).map(drop)
    }

    /// Writes a line for each record. Returns how many were written, and the error if not all were.
    pub(super) fn write(&mut self, records: &[&[u8]]) -> (usize, io::Result<()>) {
        let mut written = 0;
        let mut result = Ok(());
        // After an error, reopens the target and retries once: the connection may have been closed,
        // or the open file may have been moved and be no longer writable.
        for _ in 0..2 {
            let (count, outcome) = self.write_once(records.get(written..).unwrap_or_default());
            written += count;
            result = outcome;
            if result.is_ok() {
                break;
            }
            self.output = None;
        }
        (written, result)
    }

    fn write_once(&mut self, records: &[&[u8]]) -> (usize, io::Result<()>) {
        let mut text = mem::take(&mut self.line_buffer);
        let outcome = self.chain_and_send(&mut text, records);
        // The buffer did not reallocate while it held lines, so there is no other copy to wipe.
        text.as_mut_slice().zeroize();
        text.clear();
        text.shrink_to(2 * BATCH_BYTES);
        self.line_buffer = text;
        outcome
    }

    fn chain_and_send(&mut self, text: &mut Vec<u8>, records: &[&[u8]]) -> (usize, io::Result<()>) {
        let (output, last_link) = match self.ensure_open() {
            Ok(opened) => opened,
            Err(error) => return (0, Err(error)),
        };

        let line_sizes = records
            .iter()
            .map(|record| record.len() + chain::LINE_OVERHEAD_BYTES);
        text.reserve(line_sizes.sum());
        let mut lines: Vec<(usize, ChainLink)> = Vec::with_capacity(records.len());
        for record in records {
            let previous = lines.last().map_or(&*last_link, |(_, link)| link);
            let link = previous.append(record, text);
            lines.push((text.len(), link));
        }

        let (sent, result) = output.send(text, &lines);
        let complete_lines = lines.iter().take_while(|(end, _)| *end <= sent).count();
        lines.truncate(complete_lines);
        if let (Some((_, first)), Some((_, last))) = (lines.first(), lines.last()) {
            *last_link = *last;
            if let Some(tracker) = &self.tracker {
                tracker.advance(*first, *last);
            }
        }
        (complete_lines, result)
    }

    fn ensure_open(&mut self) -> io::Result<(&mut SinkOutput, &mut ChainLink)> {
        // A deleted file, and a connection that the receiver has closed, accept a write and lose
        // it.
        let is_gone = match &self.output {
            Some(SinkOutput::File { file, .. }) => file.metadata()?.nlink() == 0,
            Some(SinkOutput::Tcp(stream)) => is_closed(stream)?,
            Some(SinkOutput::Stream(_) | SinkOutput::Datagrams(_) | SinkOutput::Discard) | None => {
                false
            }
        };
        if is_gone {
            self.output = None;
        }

        let output = match &mut self.output {
            Some(output) => output,
            closed @ None => {
                let mut output = SinkOutput::new(&self.target)?;
                if let SinkOutput::File { file, is_torn, .. } = &mut output {
                    lock_file(file);
                    *is_torn = has_torn_last_line(&self.target)?;
                }
                closed.insert(output)
            }
        };

        let last_link = match &mut self.last_link {
            Some(last_link) => last_link,
            unknown @ None => unknown.insert(find_last_link(&self.target)?),
        };
        Ok((output, last_link))
    }

    /// Checks that the target would accept a record, without writing one. A connection or pipe
    /// stays open, because its receiver may exit when it is closed.
    pub(super) fn test(&mut self) -> io::Result<()> {
        // As in `write`, the second attempt reopens the target.
        self.test_once().or_else(|_| {
            self.output = None;
            self.test_once()
        })
    }

    fn test_once(&mut self) -> io::Result<()> {
        let needs_own_output = match (&self.target, &self.output) {
            // A regular file is not locked, and its chain is not read, before the first record.
            (AuditTarget::File { path, .. }, None) => path.is_file() || !path.exists(),
            // Only connecting shows whether the receiver still exists.
            (AuditTarget::Syslog { .. }, _) => true,
            _ => false,
        };
        if needs_own_output {
            SinkOutput::new(&self.target)?.test()
        } else {
            self.ensure_open()?.0.test()
        }
    }

    /// Closes and reopens the file or connection.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        self.output = None;
        self.ensure_open().map(drop)
    }
}

impl SinkOutput {
    fn new(target: &AuditTarget) -> io::Result<Self> {
        Ok(match target {
            AuditTarget::Discard => Self::Discard,
            AuditTarget::Stdout => Self::Stream(Box::new(io::stdout())),
            AuditTarget::File { path, mode } => Self::File {
                file: open_file(path, *mode)?,
                is_torn: false,
                unreleased_bytes: 0,
            },
            AuditTarget::Syslog { priority, tag } => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(SYSLOG_SOCKET_PATH)?;
                let mut header = String::new();
                // Writing to a `String` cannot fail. The syslog daemon adds the time.
                let _ = write!(header, "<{priority}>{tag}[{}]: ", std::process::id());
                Self::Datagrams(Box::new(move |line| {
                    let line = line.strip_suffix(b"\n").unwrap_or(line);
                    socket.send(&Zeroizing::new([header.as_bytes(), line].concat()))
                }))
            }
            AuditTarget::Socket {
                kind,
                address,
                timeout,
            } => connect(*kind, address, *timeout)?,
        })
    }

    /// Checks for free space, and writes zero bytes, which a broken device or connection rejects.
    fn test(&mut self) -> io::Result<()> {
        match self {
            Self::File { file, .. } => {
                // Some file systems report no sizes.
                let is_full =
                    fstatvfs(&*file).is_ok_and(|disk| disk.f_blocks > 0 && disk.f_bavail == 0);
                if is_full && file.metadata()?.is_file() {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                file.write(&[]).map(drop)
            }
            Self::Tcp(stream) => stream.write(&[]).map(drop),
            Self::Stream(stream) => stream.write(&[]).map(drop),
            Self::Datagrams(_) | Self::Discard => Ok(()),
        }
    }

    /// Returns how many bytes of `text` were written. `lines` has the end offset of each line.
    fn send(&mut self, text: &[u8], lines: &[(usize, ChainLink)]) -> (usize, io::Result<()>) {
        match self {
            Self::Discard => (text.len(), Ok(())),
            Self::Tcp(stream) => write_all_counting(stream, text),
            Self::Stream(stream) => write_all_counting(stream, text),
            Self::File {
                file,
                is_torn,
                unreleased_bytes,
            } => {
                if *unreleased_bytes >= PAGE_CACHE_RELEASE_BYTES {
                    release_page_cache(file, mem::take(unreleased_bytes));
                }
                *unreleased_bytes += text.len() as u64;

                if *is_torn {
                    if let (_, Err(error)) = write_all_counting(file, b"\n") {
                        return (0, Err(error));
                    }
                    *is_torn = false;
                }
                write_all_counting(file, text)
            }
            Self::Datagrams(send) => {
                let mut sent = 0;
                for (end, _) in lines {
                    let line = text.get(sent..*end).unwrap_or_default();
                    if let Err(error) = send(line) {
                        return (sent, Err(error));
                    }
                    sent = *end;
                }
                (sent, Ok(()))
            }
        }
    }
}

/// Advises the kernel to start writing back the last `new_bytes` of a file, and to drop the earlier
/// pages, which are on disk by now. A log would otherwise evict the node's data from the page
/// cache. Writing into pages that were just freed is also about twice as fast.
fn release_page_cache(mut file: &File, new_bytes: u64) {
    // Pipes and devices have no pages, and ignored advice does no harm.
    let Ok(end) = file.stream_position() else {
        return;
    };
    // Excludes the pages at the end of the file, to which the next lines are appended. The ranges
    // of successive calls overlap, because the kernel keeps a page that is still dirty.
    let end = end - end % PAGE_CACHE_RELEASE_BYTES;
    let start = end.saturating_sub(new_bytes + 3 * PAGE_CACHE_RELEASE_BYTES);
    if let Some(length) = NonZero::new(end - start) {
        let _ = fadvise(file, start, Some(length), Advice::DontNeed);
    }
}

/// Like `write_all`, but also returns the number of bytes written.
fn write_all_counting(writer: &mut impl Write, text: &[u8]) -> (usize, io::Result<()>) {
    let mut sent = 0;
    while let Some(rest @ [_, ..]) = text.get(sent..) {
        match writer.write(rest) {
            Ok(0) => return (sent, Err(io::ErrorKind::WriteZero.into())),
            Ok(count) => sent += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (sent, Err(error)),
        }
    }
    (sent, writer.flush())
}

/// Whether the receiver has closed the connection. Any data that it has sent is discarded.
fn is_closed(mut stream: &TcpStream) -> io::Result<bool> {
    stream.set_nonblocking(true)?;
    let mut received = [0; 4096];
    // Bounded: a receiver may echo every line.
    let end = (0..256).find_map(|_| match stream.read(&mut received) {
        Ok(0) => Some(true),
        Ok(_) => None,
        Err(error) => Some(error.kind() != io::ErrorKind::WouldBlock),
    });
    stream.set_nonblocking(false)?;
    Ok(end.unwrap_or(false))
}

fn connect(kind: SocketKind, address: &str, timeout: Duration) -> io::Result<SinkOutput> {
    Ok(match kind {
        SocketKind::Tcp => {
            let mut error = io::Error::other("the address does not resolve to an IP address");
            for address in address.to_socket_addrs()? {
                match TcpStream::connect_timeout(&address, timeout) {
                    Ok(stream) => {
                        stream.set_write_timeout(Some(timeout))?;
                        return Ok(SinkOutput::Tcp(stream));
                    }
                    Err(connect_error) => error = connect_error,
                }
            }
            return Err(error);
        }
        SocketKind::Unix => {
            let stream = UnixStream::connect(address)?;
            stream.set_write_timeout(Some(timeout))?;
            SinkOutput::Stream(Box::new(stream))
        }
        SocketKind::Udp => {
            let addresses: Vec<_> = address.to_socket_addrs()?.collect();
            let is_v6 = addresses.first().is_some_and(std::net::SocketAddr::is_ipv6);
            let socket = UdpSocket::bind(if is_v6 { "[::]:0" } else { "0.0.0.0:0" })?;
            socket.connect(addresses.as_slice())?;
            socket.set_write_timeout(Some(timeout))?;
            SinkOutput::Datagrams(Box::new(move |line| socket.send(line)))
        }
    })
}

fn open_file(path: &Path, mode: Option<u32>) -> io::Result<File> {
    if let Some(folder) = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())
    {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
    }

    let mut options = OpenOptions::new();
    let options = options
        .append(true)
        .create(true)
        .mode(mode.unwrap_or(0o600));
    let file = options.open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok(file);
    }

    // Checked on every node, at every open: neither an operator nor anyone who can place a link in
    // the log directory may damage another file that the server can write.
    let reader = File::open(path)?;
    if !is_same_inode(&metadata, &reader.metadata()?) {
        return Err(io::Error::other(
            "the file was replaced while it was being opened",
        ));
    }
    if !is_audit_log(&reader)? && !is_stdout_or_stderr(&metadata) {
        return Err(io::Error::other(
            "the file contains data other than audit records",
        ));
    }

    if let Some(mode) = mode {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    Ok(file)
}

fn is_same_inode(first: &Metadata, other: &Metadata) -> bool {
    (first.dev(), first.ino()) == (other.dev(), other.ino())
}

/// Whether two paths lead to one regular file.
pub(super) fn is_same_file(first: &Path, other: &Path) -> bool {
    let both = fs::metadata(first).ok().zip(fs::metadata(other).ok());
    both.is_some_and(|(first, other)| first.is_file() && is_same_inode(&first, &other))
}

/// Whether the server's own output goes to this file, which then holds log lines too.
fn is_stdout_or_stderr(file: &Metadata) -> bool {
    let outputs = ["/dev/stdout", "/dev/stderr"].map(fs::metadata);
    outputs
        .iter()
        .flatten()
        .any(|output| is_same_inode(output, file))
}

/// Waits briefly until the file's previous writer (this server before it was sealed, or the
/// previous process) has finished its last lines, so that there is one chain. A file that cannot be
/// locked is used without a lock.
fn lock_file(file: &File) {
    for _ in 0..50 {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => thread::sleep(Duration::from_millis(20)),
            Ok(()) | Err(TryLockError::Error(_)) => return,
        }
    }
    tracing::warn!("another writer uses the same audit file, so its hash chain cannot be verified");
}

/// Reads the last `max_bytes` of a file. Returns no bytes if it is missing or not a regular file.
fn read_tail(path: &Path, max_bytes: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let metadata = match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => metadata,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => return Ok(Zeroizing::default()),
    };
    let start = metadata.len().saturating_sub(max_bytes as u64);
    read_range(&File::open(path)?, start..metadata.len())
}

/// Reads `range`, or less if the file ends earlier. The bytes are plaintext if the device has
/// `log_raw`.
fn read_range(mut file: &File, range: Range<u64>) -> io::Result<Zeroizing<Vec<u8>>> {
    let length = range.end.saturating_sub(range.start);
    let capacity = usize::try_from(length).unwrap_or_default();
    let mut text = Zeroizing::new(Vec::with_capacity(capacity));
    file.seek(SeekFrom::Start(range.start))?;
    file.take(length).read_to_end(&mut text)?;
    Ok(text)
}

fn has_torn_last_line(target: &AuditTarget) -> io::Result<bool> {
    let AuditTarget::File { path, .. } = target else {
        return Ok(false);
    };
    Ok(!matches!(read_tail(path, 1)?.last(), None | Some(b'\n')))
}

/// Whether a regular file is empty, holds records of Strongroom or Vault, or holds what a crash has
/// left of its first records.
fn is_audit_log(file: &File) -> io::Result<bool> {
    let contains = |text: &[u8], part: &str| memmem::find(text, part.as_bytes()).is_some();
    let has_record = |text: &[u8]| {
        contains(text, r#""type":"request""#)
            || contains(text, r#""type":"response""#)
            || contains(text, r#""type":"system","system":"#)
    };
    let length = file.metadata()?.len();
    let head = read_range(file, 0..length.min(HEAD_SCAN_BYTES))?;
    let start = head
        .get(..MAX_PREFIX_LEN + RECORD_START.len())
        .unwrap_or(&head);
    let is_torn = contains(start, RECORD_START) && !head.trim_ascii_end().contains(&b'\n');
    if has_record(&head) || is_torn {
        return Ok(true);
    }
    let tail = read_range(file, length.saturating_sub(MAX_LINE_BYTES as u64)..length)?;
    // After a power loss, a file system may have kept a file's length and not its data.
    let is_blank = head.iter().chain(tail.iter()).all(|byte| *byte == 0);
    Ok(is_blank || has_record(&tail))
}

/// Finds the number and hash of the last record, to which the next line is chained.
fn find_last_link(target: &AuditTarget) -> io::Result<ChainLink> {
    let AuditTarget::File { path, .. } = target else {
        return Ok(ChainLink::GENESIS);
    };
    let tail = read_tail(path, MAX_LINE_BYTES)?;
    let last = if tail.is_empty() {
        last_link_of_rotated_file(path)
    } else {
        chain::last_intact_link(&tail)
    };
    Ok(last.unwrap_or(ChainLink::GENESIS))
}

/// The last link of the newest sibling of `path` whose name is that of `path` with a suffix, such
/// as `audit.log.1` or `audit.log-20270101`. This finds a file that was rotated while the server
/// was sealed or stopped.
fn last_link_of_rotated_file(path: &Path) -> Option<ChainLink> {
    let name = path.file_name()?.to_str()?;
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    let siblings = fs::read_dir(folder.unwrap_or_else(|| Path::new("."))).ok()?;
    let siblings = siblings
        .take(MAX_SCANNED_DIR_ENTRIES)
        .filter_map(Result::ok);
    let (_, newest) = siblings
        .filter(|sibling| {
            let sibling = sibling.file_name();
            let suffix = sibling
                .to_str()
                .and_then(|sibling| sibling.strip_prefix(name));
            suffix.is_some_and(|suffix| suffix.starts_with(['.', '-']))
        })
        .filter_map(|sibling| Some((sibling.metadata().ok()?.modified().ok()?, sibling.path())))
        .max()?;
    chain::last_intact_link(&read_tail(&newest, MAX_LINE_BYTES).ok()?)
}
