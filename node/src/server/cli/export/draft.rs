//! The output file, which gets its name only once it is complete.

use std::fmt::Display;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::cli::{Failure, text_file};

/// A file beside the final one. It is removed on drop, unless it was published.
pub(super) struct PendingFile<'a> {
    file: File,
    path: PathBuf,
    final_path: &'a Path,
    overwrite: bool,
}

impl<'a> PendingFile<'a> {
    pub(super) fn create(final_path: &'a Path, overwrite: bool) -> Result<Self, Failure> {
        check_name(final_path, overwrite)?;
        let mut path = final_path.as_os_str().to_owned();
        path.push(format!(".{}.partial", std::process::id()));
        let path = PathBuf::from(path);
        let file = text_file::private(File::options().read(true).write(true).create_new(true))
            .open(&path)
            .map_err(|error| unwritable(&path, error))?;
        Ok(Self { file, path, final_path, overwrite })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    pub(super) fn failure(&self, why: impl Display) -> Failure {
        unwritable(self.final_path, why)
    }

    pub(super) fn publish(&self) -> Result<(), Failure> {
        self.file.sync_all().map_err(|error| self.failure(error))?;
        // An export can take long enough for the name to be taken meanwhile.
        check_name(self.final_path, self.overwrite)?;
        fs::rename(&self.path, self.final_path).map_err(|error| self.failure(error))
    }
}

impl Drop for PendingFile<'_> {
    fn drop(&mut self) {
        // A published draft no longer has this path.
        let _ = fs::remove_file(&self.path);
    }
}

fn check_name(path: &Path, overwrite: bool) -> Result<(), Failure> {
    match fs::symlink_metadata(path) {
        Ok(about) if !about.is_file() => Err(unwritable(path, "it is a directory, a link or a device")),
        Ok(_) if !overwrite => Err(unwritable(path, "it exists; replace it with --overwrite")),
        _ => Ok(()),
    }
}

fn unwritable(path: &Path, why: impl Display) -> Failure {
    Failure::failed(format!("cannot write {}: {why}", path.display()))
}
