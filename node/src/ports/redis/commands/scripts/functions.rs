//! `FUNCTION`, which manages the function libraries.

use bytes::Bytes;

use crate::base::glob;
use crate::ports::redis::commands::arguments::{owned, subcommand_syntax, text};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::rdb::payload::{self, PayloadError};
use crate::ports::redis::session::Session;
use crate::protocols::libraries::{Callee, Catalog, Function, Library, LibraryError, Policy};

const ENGINE: &str = "LUA";

impl From<LibraryError> for CommandError {
    fn from(error: LibraryError) -> Self {
        match error {
            LibraryError::Clock(error) => error.into(),
            LibraryError::Refused(refusal) => Self::Other(refusal.to_string()),
        }
    }
}

fn other(problem: &str) -> CommandError {
    CommandError::Other(problem.to_owned())
}

fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

/// Returns the function that `FCALL` names, and that name in lower case.
pub(crate) fn callee(session: &Session, name: &[u8]) -> Result<(Callee, Vec<u8>), CommandError> {
    let libraries = &session.server.engine.services().libraries;
    let name = name.to_ascii_lowercase();
    Ok((libraries.callee(&name).ok_or_else(|| other("Function not found"))?, name))
}

fn inspect(session: &Session, source: Bytes) -> Result<Library, CommandError> {
    let limits = session.script_limits();
    session.server.interpret(|interpreter| interpreter.inspect(source, limits))
}

/// Returns a future that ends when the connected members have a change.
fn spread(session: &Session, change: Catalog) -> impl Future<Output = ()> + Send + use<> {
    let libraries = session.server.engine.services().libraries.clone();
    async move { libraries.spread(change).await }
}

fn add(
    session: &mut Session,
    libraries: Vec<Library>,
    policy: Policy,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let change = session.server.engine.services().libraries.add(libraries, policy)?;
    let spread = spread(session, change);
    session.confirm_after(spread, reply);
    Ok(())
}

pub(crate) fn load(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let last = args.len() - 1;
    if let Some(option) = args.until(last).from(2).find(|option| !is(option, "replace")) {
        return Err(CommandError::Other(format!("Unknown option given: {}", text(option))));
    }
    let library = inspect(session, owned(args.at(last)))?;
    let name = library.name.clone();
    let policy = if last > 2 { Policy::Replace } else { Policy::Append };
    let change = session.server.engine.services().libraries.add(vec![library], policy)?;
    let spread = spread(session, change);
    if session.in_transaction {
        session.engine.spawn(spread);
        reply.bulk(name);
        return Ok(());
    }
    session.defer(move |_, reply| {
        Box::pin(async move {
            spread.await;
            reply.bulk(name);
            Ok(())
        })
    });
    Ok(())
}

pub(crate) fn delete(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let change = session.server.engine.services().libraries.delete(&String::from_utf8_lossy(args.at(2)))?;
    let spread = spread(session, change);
    session.confirm_after(spread, reply);
    Ok(())
}

pub(crate) fn flush(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check_at_most(args, 3)?;
    if !args.from(2).all(|mode| is(mode, "sync") || is(mode, "async")) {
        return Err(other("FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    add(session, Vec::new(), Policy::Flush, reply)
}

pub(crate) fn dump(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let libraries = session.server.engine.services().libraries.loadable();
    reply.bulk(payload::libraries(libraries.iter().map(|library| &library.source[..])));
    Ok(())
}

pub(crate) fn restore(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check_at_most(args, 4)?;
    let policy = match args.get(3) {
        None => Policy::Append,
        Some(word) if is(word, "append") => Policy::Append,
        Some(word) if is(word, "replace") => Policy::Replace,
        Some(word) if is(word, "flush") => Policy::Flush,
        Some(_) => {
            return Err(other(
                "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    let sources = payload::decode_libraries(args.at(2)).map_err(|error| match error {
        PayloadError::Checksum | PayloadError::UnknownVersion => {
            other("DUMP payload version or checksum are wrong")
        }
        PayloadError::Malformed | PayloadError::Unsupported(_) => other("given type is not a function"),
    })?;
    let libraries = sources.into_iter().map(|source| inspect(session, source.into()));
    let libraries = libraries.collect::<Result<_, _>>()?;
    add(session, libraries, policy, reply)
}

fn check_at_most(args: Args<'_>, len: usize) -> CommandResult {
    if args.len() > len { Err(subcommand_syntax(args, "FUNCTION")) } else { Ok(()) }
}

pub(crate) fn list(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut words = args.from(2);
    let mut pattern = None;
    let mut has_code = false;
    while let Some(word) = words.next() {
        if !has_code && is(word, "withcode") {
            has_code = true;
        } else if pattern.is_none() && is(word, "libraryname") {
            pattern = Some(words.next().ok_or_else(|| other("library name argument was not given"))?);
        } else {
            return Err(CommandError::Other(format!("Unknown argument {}", text(word))));
        }
    }
    let mut libraries = session.server.engine.services().libraries.list();
    libraries.retain(|it| pattern.is_none_or(|pattern| glob::matches(pattern, it.name.as_bytes(), true)));
    reply.array(libraries.len());
    for Library { name, source, functions } in &libraries {
        reply.map(3 + usize::from(has_code));
        reply.field("library_name").bulk(name.as_str());
        reply.field("engine").bulk(ENGINE);
        reply.field("functions").array(functions.len());
        functions.iter().for_each(|function| describe(function, reply));
        if has_code {
            reply.field("library_code").bulk(source);
        }
    }
    Ok(())
}

fn describe(Function { name, description, flags }: &Function, reply: &mut Reply<'_>) {
    reply.map(3);
    reply.field("name").bulk(name.as_str());
    reply.field("description").bulk_or_null(description.as_ref());
    let set = Function::FLAG_NAMES.iter().enumerate().filter(|(bit, _)| (flags >> bit) & 1 == 1);
    reply.field("flags").set(set.clone().count());
    set.for_each(|(_, name)| reply.simple(name));
}

/// Handles `FUNCTION STATS`. It waits for a running function like any command, so it never reports one.
pub(crate) fn stats(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let libraries = session.server.engine.services().libraries.list();
    reply.map(2);
    reply.field("running_script").null();
    reply.field("engines").map(1);
    reply.field(ENGINE).map(2);
    reply.field("libraries_count").count(libraries.len());
    reply.field("functions_count").count(libraries.iter().map(|library| library.functions.len()).sum());
    Ok(())
}
