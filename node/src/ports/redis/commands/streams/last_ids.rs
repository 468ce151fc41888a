//! Finds what `$` stands for in a blocking `XREAD`, without fetching the streams that other nodes own.

use rumour_transport::codec;

use super::read::streams;
use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::engine::{Engine, Intent, PinGuard};
use crate::ports::redis::protocol::{Args, OwnedArgs, Protocol, Reply};
use crate::protocols::forwarding::{ForwardedAnswer, ForwardedCommands, TurnUse, Work};
use crate::protocols::routing::Job;

/// Replaces each `$` for which an owner answers, and fetches the streams of the others.
pub(crate) async fn fetch_last_ids(engine: &Engine, args: Args<'_>) -> (OwnedArgs, Option<PinGuard>) {
    let unresolved = Vec::from_iter(streams(args).filter(|(_, at)| args.at(*at) == b"$"));
    let mut commands = ForwardedCommands::default();
    let mut ask = |key: &[u8]| {
        commands.push([(key, slot_of(key))], false, |out| {
            let mut words = Reply::new(out, Protocol::Resp2);
            words.array(3);
            [&b"xinfo"[..], b"stream", key].into_iter().for_each(|word| words.bulk(word));
        })
    };
    let asked =
        Vec::from_iter(unresolved.iter().map(|(key, _)| engine.may_forward_key(key).then(|| ask(key))));
    if !commands.is_empty() {
        let pipeline = || Work::Pipeline(codec::encode(&Job::default()).unwrap_or_default());
        engine.forward(&mut commands, pipeline(), pipeline, TurnUse::Follow).await;
    }

    let mut words = Vec::from_iter(args.from(0));
    let mut keys = Vec::new();
    for ((key, at), index) in unresolved.into_iter().zip(asked) {
        match index.and_then(|index| last_id_in(commands.answer(index)?)) {
            Some(id) => words[at] = id,
            None => keys.push(key),
        }
    }
    (OwnedArgs::of(&words), engine.prepare_for(keys, Intent::ReadCollection, Consistency::One).await.ok())
}

/// In the reply to `XINFO STREAM`, this field precedes all text of the entries.
fn last_id_in(answer: ForwardedAnswer<'_>) -> Option<&[u8]> {
    let ForwardedAnswer::Reply { reply, .. } = answer else { return None };
    let lines = reply.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
    lines.skip_while(|line| *line != b"last-generated-id").nth(2)
}
