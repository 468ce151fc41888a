//! Stores stamps in object metadata, so that only a write with a higher stamp replaces an object.

use std::borrow::Cow;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{
    Attribute, Error, GetOptions, GetResult, ObjectStore, ObjectStoreExt, PutMode, PutOptions, UpdateVersion,
};

use crate::replica::source::WriteStamp;

const STAMP: Attribute = Attribute::Metadata(Cow::Borrowed("rumour-stamp"));
const DELETED: &str = "rumour-deleted";

/// Maximum number of retries after a lost race. Each lost race is another node's success, and few nodes write
/// one key.
const RACES_MAX: usize = 8;

pub(super) fn is_deleted(object: &GetResult) -> bool {
    object.attributes.get(&Attribute::Metadata(DELETED.into())).is_some()
}

/// Puts a value, or a delete marker if `value` is `None`, unless the object has an equal or higher stamp.
pub(super) async fn put_if_higher(
    store: &dyn ObjectStore,
    path: &Path,
    value: Option<&Bytes>,
    stamp: WriteStamp,
) -> Result<(), Error> {
    // Empty markers would all have the same ETag.
    let body = value.cloned().unwrap_or_else(|| format!("{DELETED} {}\n", hex::encode(stamp.0)).into());
    let mut races = 0;
    loop {
        let mode = match store.get_opts(path, GetOptions::new().with_head(true)).await {
            Ok(object) if stamp_of(&object) >= Some(stamp) => return Ok(()),
            Ok(GetResult { meta, .. }) => {
                PutMode::Update(UpdateVersion { e_tag: meta.e_tag, version: meta.version })
            }
            Err(Error::NotFound { .. }) => PutMode::Create,
            Err(error) => return Err(error),
        };
        let mut options = if value.is_some() { mode.into() } else { delete_marker_options(mode) };
        options.attributes.insert(STAMP, hex::encode(stamp.0).into());
        match store.put_opts(path, body.clone().into(), options).await {
            Err(Error::Precondition { .. } | Error::AlreadyExists { .. }) if races < RACES_MAX => races += 1,
            put => return put.map(drop),
        }
    }
}

/// Returns whether the server enforces conditional puts, by trying one that must fail. Some servers accept
/// conditions and ignore them.
pub(super) async fn enforces_conditional_puts(store: &dyn ObjectStore, probe: &Path) -> Result<bool, Error> {
    let never = UpdateVersion { e_tag: Some(format!("\"{:032}\"", 0)), version: None };
    match store.put_opts(probe, DELETED.into(), delete_marker_options(PutMode::Update(never))).await {
        Err(Error::Precondition { .. }) => Ok(true),
        Err(error) => Err(error),
        Ok(_) => {
            // The result matters more than a leftover probe, so ignore a failed delete.
            let _ = store.delete(probe).await;
            Ok(false)
        }
    }
}

/// Returns the put options of a delete marker. It needs both metadata and a tag, because readers see only
/// metadata and lifecycle rules only tags.
fn delete_marker_options(mode: PutMode) -> PutOptions {
    let mut options = PutOptions::from(mode);
    options.attributes.insert(Attribute::Metadata(DELETED.into()), "true".into());
    options.tags.push(DELETED, "true");
    options
}

fn stamp_of(object: &GetResult) -> Option<WriteStamp> {
    hex::decode(object.attributes.get(&STAMP)?.as_bytes()).ok()?.try_into().ok().map(WriteStamp)
}
