//! `rumour keygen`.

use std::fs::OpenOptions;
use std::io::Write;

use rumour::ClusterKey;

use super::args::KeygenArgs;
use super::output::outln;
use super::{Failure, credentials, text_file};

pub(super) fn keygen(args: &KeygenArgs) -> Result<(), Failure> {
    let former = args.after.as_deref().map(credentials::read_keys).transpose()?;
    let key =
        former.map_or_else(ClusterKey::generate, |former| former.successor()).map_err(Failure::failed)?;
    // This is the only way to get the key's text: the type does not derive `Debug` and is never logged.
    let text = key.to_string();
    let Some(path) = &args.out else { return outln!("{text}") };
    let file = text_file::private(OpenOptions::new().write(true).create_new(true)).open(path);
    let written = file.and_then(|mut file| writeln!(file, "{text}"));
    written.map_err(|error| Failure::failed(format!("cannot write the key to {}: {error}", path.display())))
}
