//! Opens a local folder or an S3 bucket for snapshots and sources. This module does not interpret the
//! objects.

mod aws_profile;
mod aws_settings;
mod client;
mod credentials;
mod replies;
mod xml;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, fs, io, iter};

use object_store::aws::AmazonS3ConfigKey;
use object_store::client::HttpError;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, Error, ObjectStore, RetryConfig};
use url::Url;

use self::aws_profile::Values;
use self::credentials::{NoCredentials, RoleCredentials};
use self::replies::{CheckingClient, ErrorReply};

const FORMS: &str = "give a folder, file:///folder or s3://bucket/prefix";

/// S3's maximum length of an object name, including its prefix.
const NAME_BYTES_MAX: usize = 1024;

/// Maximum length of a file name. File systems allow 255 bytes, and staging files add a suffix.
const FILE_NAME_BYTES_MAX: usize = 240;

/// Retry settings that cover brief failures. The caller waits out and reports longer outages.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 3.0,
    },
    max_retries: 3,
    retry_timeout: Duration::from_secs(10),
};

/// An object store and a prefix within it. `Display` shows no secrets.
#[derive(Clone)]
pub(crate) struct ObjectLocation {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) prefix: Path,
    /// The root of a local store.
    pub(crate) folder: Option<PathBuf>,
    shown: String,
    moved_bytes: Arc<AtomicU64>,
}

impl ObjectLocation {
    /// Opens a location. Creates a missing folder, but does not contact a bucket yet.
    pub(crate) fn open(location: &str) -> Result<Self, String> {
        Self::open_with_mode(location, 0o777)
    }

    /// Like [`open`](Self::open), with the Unix permissions for the folders that it creates.
    pub(crate) fn open_with_mode(location: &str, mode: u32) -> Result<Self, String> {
        // Errors do not quote an unrecognized location, because it may contain a secret.
        match location.split_once("://") {
            None if location.is_empty() => Err(format!("the location is empty: {FORMS}")),
            None => Self::in_folder(location.as_ref(), mode),
            Some(("file", rest)) => {
                let url =
                    Url::parse(location).ok().filter(|_| !rest.is_empty() && !rest.contains(['?', '#']));
                let folder = url.and_then(|url| url.to_file_path().ok());
                Self::in_folder(
                    &folder.ok_or_else(|| format!("the URL names no local folder: {FORMS}"))?,
                    mode,
                )
            }
            Some(("s3", rest)) => Self::in_bucket(rest, aws_settings::environment()),
            Some(_) => Err(format!("this kind of location is unknown: {FORMS}")),
        }
    }

    fn in_folder(folder: &std::path::Path, mode: u32) -> Result<Self, String> {
        let shown = folder.display().to_string();
        let unusable =
            |error| format!("cannot use {shown}: {error}; choose a folder that this user can access");
        let folder = make_folder(folder, mode).map_err(unusable)?;
        let store = LocalFileSystem::new_with_prefix(&folder).map_err(|error| unusable(error.into()))?;
        Ok(Self {
            store: Arc::new(store.with_fsync(true)),
            prefix: Path::default(),
            folder: Some(folder),
            shown,
            moved_bytes: Arc::default(),
        })
    }

    fn in_bucket(place: &str, variables: Values) -> Result<Self, String> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        if !is_plain_name(bucket) || prefix.contains('?') {
            return Err("expected only s3://bucket/prefix; put credentials in AWS_ACCESS_KEY_ID and \
                AWS_SECRET_ACCESS_KEY, and a custom server in AWS_ENDPOINT"
                .into());
        }
        let shown = format!("s3://{place}");
        let prefix =
            Path::parse(prefix).map_err(|_| format!("{shown}: give a prefix without `//`, `.` or `..`"))?;
        let (settings, client) =
            aws_settings::builder(variables).map_err(|problem| format!("cannot use {shown}: {problem}"))?;
        let mut settings = settings
            .with_bucket_name(bucket)
            .with_retry(RETRIES)
            // Every S3-compatible server supports the single-object DELETE.
            .with_disable_bulk_delete(true);
        let unusable =
            |error| format!("cannot use {shown}: {}; check the AWS_* variables", with_cause(&error));
        if settings.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_none() {
            // Services that provide credentials do not speak S3, so they get a client that checks no replies.
            let provider = Arc::clone(settings.clone().build().map_err(unusable)?.credentials());
            settings = settings.with_credentials(Arc::new(RoleCredentials(provider)));
        }
        let moved_bytes = client.moved_bytes.clone();
        let store = settings.with_http_connector(CheckingClient(client)).build().map_err(unusable)?;
        Ok(Self { store: Arc::new(store), prefix, folder: None, shown, moved_bytes })
    }

    #[cfg(test)]
    pub(crate) fn in_store(store: impl ObjectStore) -> Self {
        Self {
            store: Arc::new(store),
            prefix: "some/prefix".into(),
            folder: None,
            shown: "memory".into(),
            moved_bytes: Arc::default(),
        }
    }

    /// Returns the bytes that have been sent to a bucket or received from it. A folder's are not counted.
    pub(crate) fn moved_bytes(&self) -> u64 {
        self.moved_bytes.load(Ordering::Relaxed)
    }

    /// Returns the path of the object with exactly this name under the prefix, or `None` if the name is
    /// invalid. Names are not escaped or normalized, so distinct names never collide.
    pub(crate) fn path(&self, name: &str) -> Option<Path> {
        let below = Path::parse(name).ok().filter(|path| !name.is_empty() && path.as_ref() == name)?;
        let path: Path = self.prefix.parts().chain(below.parts()).collect();
        let fits = path.as_ref().len() <= NAME_BYTES_MAX && (self.folder.is_none() || can_be_file(name));
        fits.then_some(path)
    }

    /// Formats an error with the location, the store's own message and advice for fixing it.
    pub(crate) fn explain(&self, error: &Error) -> String {
        if let Some(problem) = cause::<NoCredentials>(error) {
            return format!(
                "{self}: {problem}; set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or check the role of this machine"
            );
        }
        let text = with_cause(error);
        let advice = match (error, cause::<ErrorReply>(error)) {
            _ if self.folder.is_some() => "check the folder's permissions and free space",
            (_, Some(reply)) => reply.advice(),
            (Error::AlreadyExists { .. } | Error::Precondition { .. }, _) => {
                "other writers keep changing it: try again"
            }
            _ if text.contains("invalid peer certificate") => {
                "check the server's certificate, or name its authority in AWS_CA_BUNDLE"
            }
            _ if cause::<HttpError>(error).is_some() => "check the network, AWS_ENDPOINT and AWS_REGION",
            _ => "check that AWS_ENDPOINT names an S3 server",
        };
        format!("{self}: {text}; {advice}")
    }
}

impl fmt::Display for ObjectLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

/// Whether the server refuses because of wrong settings or permissions, so that waiting does not help.
pub(crate) fn is_refusal(error: &Error) -> bool {
    cause(error).is_some_and(ErrorReply::is_refusal)
}

/// Whether the object is in a storage class from which it cannot be read directly.
pub(crate) fn is_archived(error: &Error) -> bool {
    cause(error).is_some_and(ErrorReply::is_archived)
}

/// Returns the kind of the underlying I/O error, if there is one.
pub(crate) fn io_kind(error: &Error) -> Option<io::ErrorKind> {
    cause(error).map(io::Error::kind)
}

/// Returns whether `name` is a staging file. A local file is written as `name#1` and renamed when it is
/// complete.
pub(crate) fn is_staging(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(_, end)| !end.is_empty() && end.bytes().all(|b| b.is_ascii_digit()))
}

fn can_be_file(name: &str) -> bool {
    // Paths pass through a URL, which treats a trailing `c:` as a drive letter and appends a slash.
    let ends_as_drive = matches!(name.as_bytes(), [.., letter, b':' | b'|'] if letter.is_ascii_alphabetic());
    !ends_as_drive && !is_staging(name) && name.split('/').all(|part| part.len() <= FILE_NAME_BYTES_MAX)
}

/// Creates a folder and its missing parents durably, with these Unix permissions.
pub(crate) fn make_folder(
    folder: &std::path::Path,
    #[cfg_attr(not(unix), expect(unused_variables))] mode: u32,
) -> io::Result<PathBuf> {
    let folder = std::path::absolute(folder)?;
    let missing = folder.ancestors().take_while(|path| !path.exists()).count();
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, mode);
    builder.recursive(true).create(&folder)?;
    // Sync the parents too, because a synced file is still lost if its directory is. Only Unix can sync a folder.
    if cfg!(unix) {
        for parent in folder.ancestors().skip(1).take(missing) {
            fs::File::open(parent)?.sync_all()?;
        }
    }
    folder.canonicalize()
}

fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

fn cause<T: std::error::Error + 'static>(error: &Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    iter::successors(Some(error as &dyn std::error::Error), |error| error.source())
}

/// Formats an error with its root cause, because details such as "Connection refused" appear only at the end
/// of the chain.
fn with_cause(error: &Error) -> String {
    let text = error.to_string();
    match causes(error).last().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> Values {
        let variables = [
            ("AWS_ENDPOINT", "http://127.0.0.1"),
            ("AWS_ACCESS_KEY_ID", "a"),
            ("AWS_SECRET_ACCESS_KEY", "b"),
        ];
        variables.map(|(name, value)| (name.into(), value.into())).into()
    }

    #[test]
    fn a_folder_is_made_from_a_path_or_a_url() {
        let root = tempfile::tempdir().unwrap();
        ObjectLocation::open(&format!("{}/a/b%20c", root.path().display())).unwrap();
        ObjectLocation::open(&format!("file://{}/d/e%20f", root.path().display())).unwrap();
        assert!(root.path().join("a/b%20c").is_dir() && root.path().join("d/e f").is_dir());
    }

    #[test]
    fn a_bucket_opens_without_a_runtime() {
        for (place, path) in [("bucket", "x"), ("bucket/", "x"), ("bucket/a b/c/", "a b/c/x")] {
            assert_eq!(
                ObjectLocation::in_bucket(place, settings()).unwrap().path("x").unwrap().as_ref(),
                path
            );
        }
    }

    #[test]
    fn invalid_locations_are_refused_without_leaking_secrets() {
        let locations =
            ["", "file://", "file://relative/folder", "ftp://me:hush@host"].map(ObjectLocation::open);
        let places = ["", "me:hush@bucket", "bucket/a?key=hush", "bucket/../a"]
            .map(|place| ObjectLocation::in_bucket(place, settings()));
        for result in locations.into_iter().chain(places) {
            assert!(!result.err().unwrap().contains("hush"));
        }
    }
}
