//! Where a device's lines go: a file, standard output, syslog or a socket.
//!
//! Everything here blocks: it runs on the device's own thread.
//!
//! Invariants
//! - A line counts as written when the kernel has all of it.
//! - A file that holds something other than audit records is never appended to, and its mode is never changed.
//! - The hash chain goes on where it was: across errors, a new file, and restarts, after which the last line is looked for in the file, or in the
//!   one that it was renamed to.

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
use rustix::fs::{Advice, fadvise};
use zeroize::{Zeroize as _, Zeroizing};

use super::{
    buffer::BATCH,
    chain::{self, Link, MAX_LINE},
    settings::{MAX_PREFIX, SocketKind, Target},
};

const SYSLOG: &str = "/dev/log";
/// What every record begins with, behind the prefix.
const START: &str = r#"{"time":"#;
/// Bytes at the start of a file that are searched for a record.
const HEAD: u64 = 64 << 10;
/// Files beside an empty one that are looked at for the one before it.
const MAX_SIBLINGS: usize = 10_000;
/// Whenever so many bytes have been written to a file, the kernel is told that they need not stay in memory.
const RELEASE_EVERY: u64 = 2 << 20;

/// A device's far end.
pub(super) struct Sink {
    target: Target,
    open: Option<Open>,
    /// The last line; `None`: it was not looked for yet.
    last: Option<Link>,
    /// Where lines are put together; empty between writes.
    text: Vec<u8>,
}

/// Sends one line.
type SendLine = Box<dyn Fn(&[u8]) -> io::Result<usize> + Send>;

enum Open {
    File {
        file: File,
        /// The last line has no end: whoever wrote it was killed, or the disk was full.
        is_torn: bool,
        /// Bytes written since [`release`].
        cached: u64,
    },
    Tcp(TcpStream),
    Stream(Box<dyn Write + Send>),
    Datagrams(SendLine),
    Nowhere,
}

impl Sink {
    pub(super) fn new(target: Target) -> Self {
        Self {
            target,
            open: None,
            last: None,
            text: Vec::new(),
        }
    }

    /// Whether something can be written there, without writing anything.
    pub(super) fn try_out(target: &Target) -> io::Result<()> {
        Open::new(target).map(drop)
    }

    /// Writes a line for each record. Gives how many are written; and why not all, if so.
    pub(super) fn write(&mut self, records: &[&[u8]]) -> (usize, io::Result<()>) {
        let mut done = 0;
        let mut result = Ok(());
        // A second time because a connection may have been closed, or a file moved to where nothing can be written.
        for _ in 0..2 {
            let (more, outcome) = self.write_once(records.get(done..).unwrap_or_default());
            done += more;
            result = outcome;
            if result.is_ok() {
                break;
            }
            self.open = None;
        }
        (done, result)
    }

    fn write_once(&mut self, records: &[&[u8]]) -> (usize, io::Result<()>) {
        let mut text = mem::take(&mut self.text);
        let outcome = self.write_through(&mut text, records);
        // It has not grown while it held lines: there is no other copy.
        text.as_mut_slice().zeroize();
        text.clear();
        text.shrink_to(2 * BATCH);
        self.text = text;
        outcome
    }

    fn write_through(&mut self, text: &mut Vec<u8>, records: &[&[u8]]) -> (usize, io::Result<()>) {
        let (open, last) = match self.opened() {
            Ok(opened) => opened,
            Err(error) => return (0, Err(error)),
        };
        let room = records.iter().map(|record| record.len() + chain::ADDED);
        text.reserve(room.sum());
        let mut lines: Vec<(usize, Link)> = Vec::with_capacity(records.len());
        for record in records {
            let before = lines.last().map_or(&*last, |(_, link)| link);
            let link = before.append(record, text);
            lines.push((text.len(), link));
        }
        let (sent, result) = open.send(text, &lines);
        let whole = lines.iter().take_while(|(end, _)| *end <= sent).count();
        if let Some((_, link)) = lines.into_iter().take(whole).next_back() {
            *last = link;
        }
        (whole, result)
    }

    fn opened(&mut self) -> io::Result<(&mut Open, &mut Link)> {
        // A deleted file, and a connection that the receiver has closed, take a write and keep nothing.
        let is_gone = match &self.open {
            Some(Open::File { file, .. }) => file.metadata()?.nlink() == 0,
            Some(Open::Tcp(stream)) => is_closed(stream)?,
            Some(Open::Stream(_) | Open::Datagrams(_) | Open::Nowhere) | None => false,
        };
        if is_gone {
            self.open = None;
        }
        let open = match &mut self.open {
            Some(open) => open,
            closed @ None => {
                let mut open = Open::new(&self.target)?;
                if let Open::File { file, is_torn, .. } = &mut open {
                    take(file);
                    *is_torn = ends_torn(&self.target)?;
                }
                closed.insert(open)
            }
        };
        let last = match &mut self.last {
            Some(last) => last,
            unknown @ None => unknown.insert(last_line(&self.target)?),
        };
        Ok((open, last))
    }

    /// Opens a file or connection anew.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        self.open = None;
        self.opened().map(drop)
    }
}

impl Open {
    fn new(target: &Target) -> io::Result<Self> {
        Ok(match target {
            Target::Discard => Self::Nowhere,
            Target::Stdout => Self::Stream(Box::new(io::stdout())),
            Target::File { path, mode } => Self::File {
                file: open_file(path, *mode)?,
                is_torn: false,
                cached: 0,
            },
            Target::Syslog { priority, tag } => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(SYSLOG)?;
                let mut start = String::new();
                // Writing to a `String` cannot fail. Whoever receives it adds the time.
                let _ = write!(start, "<{priority}>{tag}[{}]: ", std::process::id());
                Self::Datagrams(Box::new(move |line| {
                    let line = line.strip_suffix(b"\n").unwrap_or(line);
                    socket.send(&Zeroizing::new([start.as_bytes(), line].concat()))
                }))
            }
            Target::Socket {
                kind,
                address,
                timeout,
            } => connect(*kind, address, *timeout)?,
        })
    }

    /// Gives how many bytes of `text` are written. `lines`: where each ends.
    fn send(&mut self, text: &[u8], lines: &[(usize, Link)]) -> (usize, io::Result<()>) {
        match self {
            Self::Nowhere => (text.len(), Ok(())),
            Self::Tcp(stream) => pour(stream, text),
            Self::Stream(stream) => pour(stream, text),
            Self::File {
                file,
                is_torn,
                cached,
            } => {
                if *cached >= RELEASE_EVERY {
                    release(file, mem::take(cached));
                }
                *cached += text.len() as u64;
                if *is_torn {
                    if let (_, Err(error)) = pour(file, b"\n") {
                        return (0, Err(error));
                    }
                    *is_torn = false;
                }
                pour(file, text)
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

/// Has the kernel begin to write the last `fresh` bytes of a file out, and drop from memory those before them, which are on the disk by now.
/// A log would otherwise push what the node reads out of the page cache, and pages that were just freed cost half as much to fill.
fn release(mut file: &File, fresh: u64) {
    // Pipes and devices have no pages, and advice that is not taken does no harm.
    let Ok(end) = file.stream_position() else {
        return;
    };
    // Not the last pages, which are written to next. Each of the others is named several times: one that is not on the disk yet stays.
    let end = end - end % RELEASE_EVERY;
    let start = end.saturating_sub(fresh + 3 * RELEASE_EVERY);
    if let Some(length) = NonZero::new(end - start) {
        let _ = fadvise(file, start, Some(length), Advice::DontNeed);
    }
}

/// As `write_all`, but says how far it got.
fn pour(to: &mut impl Write, text: &[u8]) -> (usize, io::Result<()>) {
    let mut sent = 0;
    while let Some(rest @ [_, ..]) = text.get(sent..) {
        match to.write(rest) {
            Ok(0) => return (sent, Err(io::ErrorKind::WriteZero.into())),
            Ok(more) => sent += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (sent, Err(error)),
        }
    }
    (sent, to.flush())
}

/// Whether the receiver has closed the connection. What it has sent is dropped.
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

fn connect(kind: SocketKind, address: &str, timeout: Duration) -> io::Result<Open> {
    Ok(match kind {
        SocketKind::Tcp => {
            let mut error = io::Error::other("the address does not resolve to an IP address");
            for address in address.to_socket_addrs()? {
                match TcpStream::connect_timeout(&address, timeout) {
                    Ok(stream) => {
                        stream.set_write_timeout(Some(timeout))?;
                        return Ok(Open::Tcp(stream));
                    }
                    Err(new) => error = new,
                }
            }
            return Err(error);
        }
        SocketKind::Unix => {
            let stream = UnixStream::connect(address)?;
            stream.set_write_timeout(Some(timeout))?;
            Open::Stream(Box::new(stream))
        }
        SocketKind::Udp => {
            let addresses: Vec<_> = address.to_socket_addrs()?.collect();
            let is_v6 = addresses.first().is_some_and(std::net::SocketAddr::is_ipv6);
            let socket = UdpSocket::bind(if is_v6 { "[::]:0" } else { "0.0.0.0:0" })?;
            socket.connect(addresses.as_slice())?;
            socket.set_write_timeout(Some(timeout))?;
            Open::Datagrams(Box::new(move |line| socket.send(line)))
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
    let opened = file.metadata()?;
    if !opened.is_file() {
        return Ok(file);
    }
    // Checked on every node, at every opening: neither an operator nor whoever can place a link in the log directory may damage
    // another file that the server can write.
    let reader = File::open(path)?;
    if !is_same(&opened, &reader.metadata()?) {
        return Err(io::Error::other(
            "the file was replaced while it was being opened",
        ));
    }
    if !is_log(&reader)? && !is_output(&opened) {
        return Err(io::Error::other(
            "the file contains data other than audit records",
        ));
    }
    if let Some(mode) = mode {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    Ok(file)
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Whether two paths lead to one regular file.
pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    let both = fs::metadata(one).ok().zip(fs::metadata(other).ok());
    both.is_some_and(|(one, other)| one.is_file() && is_same(&one, &other))
}

/// Whether the server's own output goes to this file, which then holds log lines too.
fn is_output(file: &Metadata) -> bool {
    let outputs = ["/dev/stdout", "/dev/stderr"].map(fs::metadata);
    outputs.iter().flatten().any(|output| is_same(output, file))
}

/// Waits a moment until whoever had the file before (this server before it was sealed, or the process before it) has finished its last lines, so
/// that there is one chain. Files that cannot be locked are used without.
fn take(file: &File) {
    for _ in 0..50 {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => thread::sleep(Duration::from_millis(20)),
            Ok(()) | Err(TryLockError::Error(_)) => return,
        }
    }
    tracing::warn!("another writer uses the same audit file, so its hash chain cannot be verified");
}

/// The end of a file, as much as holds a line; nothing if it is no regular one.
fn end_of(path: &Path, most: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let metadata = match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => metadata,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => return Ok(Zeroizing::default()),
    };
    let start = metadata.len().saturating_sub(most as u64);
    read_range(&File::open(path)?, start..metadata.len())
}

/// Fewer bytes if the file ends before. They are plaintext if the device has `log_raw`.
fn read_range(mut file: &File, range: Range<u64>) -> io::Result<Zeroizing<Vec<u8>>> {
    let length = range.end.saturating_sub(range.start);
    let capacity = usize::try_from(length).unwrap_or_default();
    let mut text = Zeroizing::new(Vec::with_capacity(capacity));
    file.seek(SeekFrom::Start(range.start))?;
    file.take(length).read_to_end(&mut text)?;
    Ok(text)
}

fn ends_torn(target: &Target) -> io::Result<bool> {
    let Target::File { path, .. } = target else {
        return Ok(false);
    };
    Ok(!matches!(end_of(path, 1)?.last(), None | Some(b'\n')))
}

/// Whether a regular file is empty or holds records, ours or Vault's; or what a crash has left of the first ones.
fn is_log(file: &File) -> io::Result<bool> {
    let has = |text: &[u8], part: &str| memmem::find(text, part.as_bytes()).is_some();
    let has_record =
        |text: &[u8]| has(text, r#""type":"request""#) || has(text, r#""type":"response""#);
    let length = file.metadata()?.len();
    let head = read_range(file, 0..length.min(HEAD))?;
    let start = head.get(..MAX_PREFIX + START.len()).unwrap_or(&head);
    let is_torn = has(start, START) && !head.trim_ascii_end().contains(&b'\n');
    if has_record(&head) || is_torn {
        return Ok(true);
    }
    let end = read_range(file, length.saturating_sub(MAX_LINE as u64)..length)?;
    // After a power loss, a file system may have kept a file's length and not its data.
    let is_blank = head.iter().chain(end.iter()).all(|byte| *byte == 0);
    Ok(is_blank || has_record(&end))
}

/// What the next line follows.
fn last_line(target: &Target) -> io::Result<Link> {
    let Target::File { path, .. } = target else {
        return Ok(Link::NOTHING);
    };
    let end = end_of(path, MAX_LINE)?;
    let last = if end.is_empty() {
        rotated(path)
    } else {
        chain::last_in(&end)
    };
    Ok(last.unwrap_or(Link::NOTHING))
}

/// The last line of the newest file beside `path` that has its name with something behind: `audit.log.1`, `audit.log-20270101`. That is what
/// becomes of a file that is rotated while the server is sealed or stopped.
fn rotated(path: &Path) -> Option<Link> {
    let name = path.file_name()?.to_str()?;
    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty());
    let siblings = fs::read_dir(folder.unwrap_or_else(|| Path::new("."))).ok()?;
    let siblings = siblings.take(MAX_SIBLINGS).filter_map(Result::ok);
    let newest = siblings
        .filter(|sibling| {
            let sibling = sibling.file_name();
            let behind = sibling
                .to_str()
                .and_then(|sibling| sibling.strip_prefix(name));
            behind.is_some_and(|behind| behind.starts_with(['.', '-']))
        })
        .filter_map(|sibling| Some((sibling.metadata().ok()?.modified().ok()?, sibling.path())))
        .max()?;
    chain::last_in(&end_of(&newest.1, MAX_LINE).ok()?)
}
