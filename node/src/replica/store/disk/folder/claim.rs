//! Ownership of a folder. The marker file shows that the records file next to it belongs to rumour, and a
//! lock on the marker shows that a node is running.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub(super) const MARKER: &str = "rumour-disk.marker";
pub(super) const RECORDS: &str = "rumour-disk.records";
/// The start of the marker's first line. The version follows it.
const NAME: &str = "rumour-disk ";
const VERSION: u32 = 1;

/// A lock that keeps other nodes out of a folder until it is dropped or the process exits.
pub(super) struct Claim(File);

impl Claim {
    /// Locks the folder and creates an empty records file in it.
    pub(super) fn take(dir: &Path) -> io::Result<(Self, File)> {
        fs::create_dir_all(dir)?;
        let marker = dir.join(MARKER);
        let records = dir.join(RECORDS);
        // Check this before creating a marker, which would claim another program's file.
        if is_there(&records)? && !is_there(&marker)? {
            return Err(foreign(&records));
        }
        let mut claim = Self::lock(&marker)?;
        let mut head = Vec::new();
        (&claim.0).take(64).read_to_end(&mut head)?;
        let has_records = is_there(&records)?;
        // A first start that was killed or found the disk full can also leave an empty marker.
        if head.is_empty() && !has_records {
            claim.0.write_all(format!("{NAME}{VERSION}\n").as_bytes())?;
            // Without the syncs, a power failure could leave records without a marker, and the next start
            // would refuse the folder.
            claim.0.sync_all()?;
            File::open(dir)?.sync_all()?;
        } else {
            check_version(&head)?;
        }
        if has_records {
            // Remove the file rather than truncate it, because the last write of a node that was just dropped
            // may still be in flight.
            fs::remove_file(&records)?;
        }
        Ok((claim, private().create_new(true).open(records)?))
    }

    fn lock(marker: &Path) -> io::Result<Self> {
        let file = private().create(!is_there(marker)?).open(marker)?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "another running node uses it: stop that node, or give each a folder of its own",
            )),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Closing the file does not release the lock while a child process that is being spawned shares the
        // file.
        let _ = self.0.unlock();
    }
}

fn check_version(head: &[u8]) -> io::Result<()> {
    let head = String::from_utf8_lossy(head);
    let version = head.split_once('\n').and_then(|(line, _)| line.strip_prefix(NAME)?.parse().ok());
    let fault = match version {
        Some(VERSION) => return Ok(()),
        Some(other) => format!("has format version {other}, and this rumour supports only {VERSION}"),
        None => "is damaged".to_owned(),
    };
    let message = format!(
        "{MARKER} {fault}: remove the files rumour-disk.*, which are not needed to start, or choose another \
         folder"
    );
    Err(io::Error::new(ErrorKind::InvalidData, message))
}

/// Returns whether a regular file exists at `path`. Fails for links and folders, since rumour creates only
/// regular files.
fn is_there(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_file() => Ok(true),
        Ok(_) => Err(foreign(path)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn foreign(path: &Path) -> io::Error {
    let message =
        format!("{} is not marked as rumour's: move it away, or choose another folder", path.display());
    io::Error::new(ErrorKind::AlreadyExists, message)
}

/// Returns open options that keep cached values from other users of the machine.
fn private() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options
}
